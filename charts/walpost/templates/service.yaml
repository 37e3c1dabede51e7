{{- $listener := include "walpost.listener" . | fromYaml -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "walpost.fullname" . }}
  labels:
    {{- include "walpost.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    {{- include "walpost.selector" . | nindent 4 }}
  # Metrics, status and the REST API must stay reachable while a pod is not ready.
  publishNotReadyAddresses: true
  ports:
    - { name: http, port: {{ $listener.port }}, targetPort: http }
