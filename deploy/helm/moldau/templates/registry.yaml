{{- if .Values.registry.enabled }}
{{- $name := printf "%s-registry" (include "moldau.name" .) }}
{{- $any := include "moldau.anyHost" . }}
{{- $command := printf "registry --listener %s:8081 --advertise \"http://$%s:8081\" --name %s --name %s.%s" $any (include "moldau.podHost" .) $name $name .Release.Namespace }}
{{- with .Values.registry.ingress.host }}{{ $command = printf "%s --name %s" $command . }}{{ end }}
{{- $https := include "moldau.registryHttps" . }}
{{- if $https }}
{{- $command = printf "registry --listener %s:8081 --advertise \"https://$POD_NAME.%s:8081\" --certificate /etc/moldau/tls" $any (include "moldau.registryDomain" .) }}
# Registries forward writes to their leader. A certificate cannot contain the addresses of pods, so each pod has a
# name: by this Service, and a StatefulSet.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "moldau.name" . }}-registries
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  clusterIP: None
  # A registry may lead before its probe has seen it.
  publishNotReadyAddresses: true
  selector:
    {{- include "moldau.selector" . | nindent 4 }}
    app.kubernetes.io/component: registry
  ports:
    - {name: https, port: 8081, targetPort: http}
---
{{- end }}
apiVersion: apps/v1
kind: {{ empty $https | ternary "Deployment" "StatefulSet" }}
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  {{- if $https }}
  serviceName: {{ include "moldau.name" . }}-registries
  podManagementPolicy: Parallel
  {{- end }}
  replicas: {{ .Values.registry.replicas }}
  selector:
    matchLabels:
      {{- include "moldau.selector" . | nindent 6 }}
      app.kubernetes.io/component: registry
  template: {{- include "moldau.worker" (dict "root" . "component" "registry" "command" $command "port" 8081 "open" true "login" true "https" $https "resources" .Values.registry.resources) | nindent 4 }}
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
    app.kubernetes.io/component: registry
  ports:
    {{- if $https }}
    - {name: https, appProtocol: https, port: 8081, targetPort: http}
    {{- else }}
    - {name: http, port: 8081, targetPort: http}
    {{- end }}
{{- if .Values.registry.ingress.host }}
---
{{ include "moldau.ingress" (dict "root" . "component" "registry" "ingress" .Values.registry.ingress "https" $https) }}
{{- end }}
{{- end }}
