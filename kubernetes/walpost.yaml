---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: walpost
  labels:
    app.kubernetes.io/name: walpost
    app.kubernetes.io/instance: walpost
    app.kubernetes.io/version: "0.11.0"
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: walpost
      app.kubernetes.io/instance: walpost
  # Not minAvailable: with a single replica or during a Kafka outage, that would block every drain.
  maxUnavailable: 1
  # Pods are unready while Kafka or Postgres is unavailable; that must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: walpost
  labels:
    app.kubernetes.io/name: walpost
    app.kubernetes.io/instance: walpost
    app.kubernetes.io/version: "0.11.0"
data:
  worker.properties: |
    bootstrap.servers=kafka:9092
    listeners=http://:8083,http://127.0.0.1:8084
  shop.json: |
    {
      "name": "shop",
      "config": {
        "database.dbname": "shop",
        "database.hostname": "postgres",
        "database.password": "${dir:/run/secrets/shop-db:password}",
        "database.user": "walpost",
        "table.include.list": "public.outbox",
        "verify.interval.ms": "60000"
      }
    }
---
apiVersion: v1
kind: Service
metadata:
  name: walpost
  labels:
    app.kubernetes.io/name: walpost
    app.kubernetes.io/instance: walpost
    app.kubernetes.io/version: "0.11.0"
spec:
  selector:
    app.kubernetes.io/name: walpost
    app.kubernetes.io/instance: walpost
  # Metrics, status and the REST API must stay reachable while a pod is not ready.
  publishNotReadyAddresses: true
  ports:
    - { name: http, port: 8083, targetPort: http }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: walpost
  labels:
    app.kubernetes.io/name: walpost
    app.kubernetes.io/instance: walpost
    app.kubernetes.io/version: "0.11.0"
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: walpost
      app.kubernetes.io/instance: walpost
  # A new pod is ready as a standby before an old one stops. Unready old pods are replaced first.
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: walpost
        app.kubernetes.io/instance: walpost
      annotations:
        # Connector and worker files are read at the start.
        checksum/config: bf78719b18a4de5f5a1a17c2659cb71c0b8552c6bfe86a8677c4327a2666d9cc
    spec:
      automountServiceAccountToken: false
      # Else a Service called "connect" would set CONNECT_… variables, which are worker properties.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
      volumes:
        # For the temporary files of large transactions and of `walpost verify`, so it must not be in memory.
        - { name: tmp, emptyDir: {} }
        - name: config
          configMap: { name: walpost }
        - name: secret-0
          secret: { secretName: shop-db }
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: walpost
              app.kubernetes.io/instance: walpost
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: walpost
              app.kubernetes.io/instance: walpost
      containers:
        - name: walpost
          args:
            - run
            - --keep-running
            - -w
            - /etc/walpost/worker.properties
            - /etc/walpost/shop.json
          image: localhost/walpost:0.11.0
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          env:
            - name: WALPOST_URL
              value: http://127.0.0.1:8084
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 128Mi
          # Mounted as directories: Kubernetes does not update subPath mounts.
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: config, mountPath: /etc/walpost, readOnly: true }
            - { name: secret-0, mountPath: /run/secrets/shop-db, readOnly: true }
          ports:
            - { name: http, containerPort: 8083 }
          startupProbe:
            httpGet: {"path":"/health/live","port":"http","scheme":"HTTP"}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {"path":"/health/live","port":"http","scheme":"HTTP"}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {"path":"/health/ready","port":"http","scheme":"HTTP"}
            periodSeconds: 5
            timeoutSeconds: 5
