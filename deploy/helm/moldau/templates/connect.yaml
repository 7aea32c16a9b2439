{{- if .Values.connect.enabled }}
{{- $name := printf "%s-connect" (include "moldau.name" .) }}
{{- if not .Values.connect.connectors }}
{{- fail "connect.enabled needs connect.connectors: a file for each connector" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
data:
  # Whoever reaches the REST API can read files as the worker: it is for this namespace's own tools.
  worker.properties: |
    listeners=http://0.0.0.0:8083
    moldau.rest.names={{ $name }},{{ $name }}.{{ .Release.Namespace }},{{ $name }}.{{ .Release.Namespace }}.svc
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
  # One process runs all its connectors: a second one would do their work twice.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "moldau.selector" . | nindent 6 }}
      app.kubernetes.io/component: connect
  template: {{- include "moldau.worker" (dict "root" . "component" "connect" "command" "connect run /etc/moldau/files/*" "port" 8083 "open" true "login" true "resources" .Values.connect.resources "secretName" .Values.connect.secretName "files" $name "extraVolumes" .Values.connect.extraVolumes "extraVolumeMounts" .Values.connect.extraVolumeMounts) | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "moldau.selector" . | nindent 4 }}
    app.kubernetes.io/component: connect
  ports:
    - {name: http, port: 8083, targetPort: http}
{{- end }}
