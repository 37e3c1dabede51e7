{{- $worker := .Values.worker }}
{{- $connectors := .Values.connectors | default dict }}
{{- if not $connectors }}
{{- if not (or (index $worker "config.storage.topic") .Values.env .Values.envFrom) }}
{{- fail "nothing to run: name connectors in `connectors`, or a Connect cluster's topics in `worker` (config.storage.topic, status.storage.topic, offset.storage.topic, group.id)" }}
{{- end }}
{{- /* Connectors of a cluster resolve placeholders only by what the worker declares. */}}
{{- $providers := dict
      "config.providers.dir.class" "org.apache.kafka.common.config.provider.DirectoryConfigProvider"
      "config.providers.dir.param.allowed.paths" "/run/secrets"
      "config.providers.file.class" "org.apache.kafka.common.config.provider.FileConfigProvider"
      "config.providers.file.param.allowed.paths" "/run/secrets" }}
{{- if not (index $worker "config.providers") }}{{ $worker = merge (dict) $worker $providers }}{{ end }}
{{- end }}
{{- range $config := concat (list $worker) (values $connectors) }}
{{- $stop := index $config "task.shutdown.graceful.timeout.ms" | default 10000 | int64 }}
{{- if le (mul $.Values.terminationGracePeriodSeconds 1000) $stop }}
{{- fail (printf "terminationGracePeriodSeconds: %v s is too short for a shutdown that may take %d ms (task.shutdown.graceful.timeout.ms); raise it" $.Values.terminationGracePeriodSeconds $stop) }}
{{- end }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "walpost.fullname" . }}
  labels:
    {{- include "walpost.labels" . | nindent 4 }}
data:
  worker.properties: |
    {{- range $property, $value := $worker }}
    {{ $property }}={{ include "walpost.text" $value | replace "\\" "\\\\" | replace "\n" "\\n" }}
    {{- end }}
  {{- range $name, $config := $connectors }}
  {{ $name }}.json: |
    {
      "name": {{ $name | toRawJson }},
      "config": {
        {{- $comma := "" }}
        {{- range $property, $value := $config }}{{ $comma }}
        {{ $property | toRawJson }}: {{ include "walpost.text" $value | toRawJson }}
        {{- $comma = "," }}
        {{- end }}
      }
    }
  {{- end }}
