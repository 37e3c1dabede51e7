{{- $listener := include "walpost.listener" . | fromYaml -}}
{{- $probe := dict "path" "/health/live" "port" "http" "scheme" (upper $listener.scheme) -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "walpost.fullname" . }}
  labels:
    {{- include "walpost.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      {{- include "walpost.selector" . | nindent 6 }}
  # A new pod is ready as a standby before an old one stops. Unready old pods are replaced first.
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels:
        {{- include "walpost.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Connector and worker files are read at the start.
        checksum/config: {{ include (print .Template.BasePath "/configmap.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "walpost.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ toYaml . | nindent 10 | trim }}
          {{- if not (hasKey . "labelSelector") }}
          labelSelector:
            matchLabels:
              {{- include "walpost.selector" $ | nindent 14 }}
          {{- end }}
        {{- end }}
      {{- end }}
      containers:
        - name: walpost
          args:
            - run
            {{- if .Values.connectors }}
            - --keep-running
            {{- end }}
            {{- with .Values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- include "walpost.files" . | nindent 12 }}
          {{- include "walpost.container" . | nindent 10 }}
          ports:
            - { name: http, containerPort: {{ $listener.port }} }
          startupProbe:
            httpGet: {{ toJson $probe }}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {{ toJson $probe }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {{ set $probe "path" "/health/ready" | toJson }}
            periodSeconds: 5
            timeoutSeconds: 5
