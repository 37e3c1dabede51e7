{{- if .Values.podDisruptionBudget.enabled -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "walpost.fullname" . }}
  labels:
    {{- include "walpost.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "walpost.selector" . | nindent 6 }}
  # Not minAvailable: with a single replica or during a Kafka outage, that would block every drain.
  maxUnavailable: 1
  # Pods are unready while Kafka or Postgres is unavailable; that must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
{{- end }}
