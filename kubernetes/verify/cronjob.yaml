# Compares the change events of the connector `shop` with their tables every night, and reports the
# result to the Helm release `walpost`, which needs the values.yaml of this directory.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: walpost-verify-shop
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Differences end the command with exit code 3, and a retry would read every table again.
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: verify
              image: localhost/walpost:0.11.0 # the Deployment's image
              args: [verify, -w, /etc/walpost/worker.properties, /etc/walpost/shop.json]
              env:
                - name: REST_PASSWORD
                  valueFrom:
                    secretKeyRef: { name: walpost-rest, key: password }
                # If the Service chooses a standby, the command sends its result again.
                - name: WALPOST_URL
                  value: http://verify:$(REST_PASSWORD)@walpost:8083
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: tmp, mountPath: /tmp }
                - { name: config, mountPath: /etc/walpost, readOnly: true }
                - { name: database, mountPath: /run/secrets/shop-db, readOnly: true }
                - { name: rest, mountPath: /run/secrets/walpost-rest, readOnly: true }
          volumes:
            - { name: tmp, emptyDir: {} }
            - { name: config, configMap: { name: walpost } }
            - { name: database, secret: { secretName: shop-db } }
            - { name: rest, secret: { secretName: walpost-rest } }
