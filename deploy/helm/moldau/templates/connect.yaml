{{- if .Values.connect.enabled }}
{{- $name := printf "%s-connect" (include "moldau.name" .) }}
{{- $isCluster := .Values.connect.cluster }}
{{- $replicas := .Values.connect.replicas | default 1 | int }}
{{- /* A worker reads its files only when it starts, so a change of them must restart it. */}}
{{- $checksum := list (empty $isCluster) .Values.connect.connectors | toJson | sha256sum }}
{{- if not (or .Values.connect.connectors $isCluster) }}
{{- fail "connect.enabled needs connect.connectors: a file for each connector; or connect.cluster" }}
{{- end }}
{{- if and (gt $replicas 1) (not $isCluster) }}
{{- fail "connect.replicas above 1 needs connect.cluster: workers that are alone would do the same work twice" }}
{{- end }}
{{- if and (gt $replicas 1) .Values.connect.connectors }}
{{- fail "connect.replicas above 1 cannot have connect.connectors, which each worker would run: create them through the REST API" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
data:
  # Whoever reaches the REST API can read files as the worker: it is for this namespace's own tools.
  worker.properties: |
    listeners=http://{{ include "moldau.anyHost" . }}:8083
    moldau.rest.names={{ $name }},{{ $name }}.{{ .Release.Namespace }},{{ $name }}.{{ .Release.Namespace }}.svc
    {{- if $isCluster }}
    rest.advertised.host.name=${env:{{ include "moldau.podHost" . }}}
    config.storage.topic={{ $name }}-configs
    status.storage.topic={{ $name }}-status
    {{- end }}
  {{- range $file, $content := .Values.connect.connectors }}
  {{ $file }}: {{ $content | toJson }}
  {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  # Each process runs all connectors from files: a second one would do their work twice.
  strategy: {type: {{ empty .Values.connect.connectors | ternary "RollingUpdate" "Recreate" }}}
  selector:
    matchLabels:
      {{- include "moldau.selector" . | nindent 6 }}
      app.kubernetes.io/component: connect
  template: {{- include "moldau.worker" (dict "root" . "component" "connect" "command" "connect run /etc/moldau/files/*" "port" 8083 "readiness" "/readyz" "login" true "resources" .Values.connect.resources "secretName" .Values.connect.secretName "files" $name "checksum" $checksum "extraVolumes" .Values.connect.extraVolumes "extraVolumeMounts" .Values.connect.extraVolumeMounts) | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  selector:
    {{- include "moldau.selector" . | nindent 4 }}
    app.kubernetes.io/component: connect
  ports:
    - {name: http, port: 8083, targetPort: http}
{{- end }}
