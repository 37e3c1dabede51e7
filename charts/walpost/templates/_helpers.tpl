{{- define "walpost.name" -}}
{{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "walpost.fullname" -}}
{{- $name := include "walpost.name" . -}}
{{- $full := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) -}}
{{ default $full .Values.fullnameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "walpost.selector" -}}
app.kubernetes.io/name: {{ include "walpost.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "walpost.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{ include "walpost.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The listener that probes, scrapes and the Service use: the first. */}}
{{- define "walpost.listener" -}}
{{- $first := .Values.worker.listeners | splitList "," | first | trim | urlParse -}}
scheme: {{ $first.scheme | lower }}
port: {{ regexFind "[0-9]+$" $first.host | required "worker.listeners: the first needs a port, as in http://:8083" }}
{{- end }}

{{/* The listener for commands in the pod: one on loopback, which accepts writes, or else the first. */}}
{{- define "walpost.localUrl" -}}
{{- $first := include "walpost.listener" . | fromYaml -}}
{{- $listeners := lower .Values.worker.listeners -}}
{{- $loopback := `://(localhost|127\.[0-9.]+|\[::1\]):[0-9]+` -}}
{{ coalesce (regexFind (print "http" $loopback) $listeners) (regexFind (print "https" $loopback) $listeners) (printf "%s://localhost:%v" $first.scheme $first.port) }}
{{- end }}

{{/* A property's value as text: YAML reads 5432 and true as what they are. */}}
{{- define "walpost.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{/* The arguments that name the configuration, the same for every command. */}}
{{- define "walpost.files" -}}
- -w
- /etc/walpost/worker.properties
{{- range $name, $_ := .Values.connectors }}
- /etc/walpost/{{ $name }}.json
{{- end }}
{{- end }}

{{/* What a pod may and has, but for its container. */}}
{{- define "walpost.pod" -}}
automountServiceAccountToken: {{ .Values.automountServiceAccountToken | default false }}
# Else a Service called "connect" would set CONNECT_… variables, which are worker properties.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
volumes:
  # For the temporary files of large transactions and of `walpost verify`, so it must not be in memory.
  - { name: tmp, emptyDir: {} }
  - name: config
    configMap: { name: {{ include "walpost.fullname" . }} }
  {{- range $index, $name := .Values.secrets }}
  - name: secret-{{ $index }}
    secret: { secretName: {{ $name }} }
  {{- end }}
{{- end }}

{{/* What a container may and has, but for its command. */}}
{{- define "walpost.container" -}}
{{- $repository := required "image.repository is not set: build the image with `make image IMAGE=REGISTRY/walpost:VERSION`, push it, and set image.repository to REGISTRY/walpost" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (default .Chart.AppVersion .Values.image.tag) }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- $defaults := list (dict "name" "WALPOST_URL" "value" (include "walpost.localUrl" .)) }}
{{- /* The workers of a cluster query each other, and the pods of a Deployment cannot resolve each other's names. */}}
{{- if not (or .Values.connectors (index .Values.worker "rest.advertised.host.name")) }}
{{- $podIp := dict "fieldRef" (dict "fieldPath" "status.podIP") }}
{{- $defaults = append $defaults (dict "name" "CONNECT_REST_ADVERTISED_HOST_NAME" "valueFrom" $podIp) }}
{{- end }}
{{- $env := .Values.env | default list }}
{{- $names := list }}
{{- range $env }}{{ $names = append $names .name }}{{ end }}
{{- range $defaults }}{{ if not (has .name $names) }}{{ $env = append $env . }}{{ end }}{{ end }}
env:
  {{- toYaml $env | nindent 2 }}
{{- with .Values.envFrom }}
envFrom:
  {{- toYaml . | nindent 2 }}
{{- end }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
# Mounted as directories: Kubernetes does not update subPath mounts.
volumeMounts:
  - { name: tmp, mountPath: /tmp }
  - { name: config, mountPath: /etc/walpost, readOnly: true }
  {{- range $index, $name := .Values.secrets }}
  - { name: secret-{{ $index }}, mountPath: /run/secrets/{{ $name }}, readOnly: true }
  {{- end }}
{{- end }}
