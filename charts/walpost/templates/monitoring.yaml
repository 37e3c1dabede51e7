{{- $listener := include "walpost.listener" . | fromYaml -}}
{{- with .Values.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "walpost.fullname" $ }}
  labels:
    {{- include "walpost.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "walpost.selector" $ | nindent 6 }}
  endpoints:
    - port: http
      interval: {{ .interval }}
      {{- if eq $listener.scheme "https" }}
      scheme: https
      # Pods are scraped by IP address, which the certificate does not contain.
      tlsConfig: { insecureSkipVerify: true }
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "walpost.fullname" $ }}
  labels:
    {{- include "walpost.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $rules := $.Files.Get "files/alerts.yaml" }}
  {{- if $.Values.serviceMonitor.enabled }}
  {{- /* A release without a pod has no target that could be down, so only a rule with its name can miss it. */}}
  {{- $own := printf "absent(walpost_build_info{namespace=%q, service=%q})" $.Release.Namespace (include "walpost.fullname" $) }}
  {{- $rules = replace "absent(walpost_build_info)" $own $rules }}
  {{- end }}
  {{- $rules | nindent 2 }}
{{- end }}
{{- end }}
