{{- if .Values.console.enabled }}
{{- $name := include "moldau.name" . }}
{{- $open := .Values.sasl.enabled }}
{{- $command := printf "console --listen %s:8080" ($open | ternary (include "moldau.anyHost" .) "127.0.0.1") }}
{{- /* Sessions live in one process. An Ingress controller connects to the pods itself, so it needs its own affinity. */}}
{{- $sticky := and .Values.console.ingress.host (gt (int .Values.console.replicas) 1) }}
{{- $annotations := .Values.console.serviceAnnotations | default dict }}
{{- if $sticky }}
{{- $annotations = merge (dict) $annotations (dict "traefik.ingress.kubernetes.io/service.sticky.cookie" "true" "traefik.ingress.kubernetes.io/service.sticky.cookie.httponly" "true") }}
{{- end }}
{{- $url := .Values.console.url }}
{{- if .Values.console.ingress.host }}{{ $url = $url | default (include "moldau.url" .Values.console.ingress) }}{{ end }}
{{- if $open }}{{ $url = $url | default (printf "http://%s-console:8080" $name) }}{{ end }}
{{- with $url }}{{ $command = printf "%s --url '%s'" $command . }}{{ end }}
{{- $registry := printf "http://%s-registry:8081" $name }}
{{- if include "moldau.registryHttps" . }}{{ $registry = printf "https://%s-registry.%s:8081" $name .Release.Namespace }}{{ end }}
{{- if .Values.registry.enabled }}{{ $command = printf "%s --registry %s" $command $registry }}{{ end }}
{{- if .Values.connect.enabled }}{{ $command = printf "%s --connect http://%s-connect:8083" $command $name }}{{ end }}
{{- $oidc := .Values.console.oidc | default dict }}
{{- if $oidc.issuer }}
{{- if not (and $open $oidc.clientId) }}{{ fail "console.oidc needs clientId and sasl.enabled" }}{{ end }}
{{- $flags := list (print "issuer=" $oidc.issuer) (print "client-id=" $oidc.clientId) }}
{{- range $oidc.scopes }}{{ $flags = append $flags (print "scope=" .) }}{{ end }}
{{- range $key, $value := $oidc.parameters }}{{ $flags = append $flags (print "parameter=" $key "=" $value) }}{{ end }}
{{- if $oidc.caConfigMap }}{{ $flags = append $flags "ca=/etc/moldau/files/ca.crt" }}{{ end }}
{{- range $flags }}{{ $command = printf "%s '--oidc-%s'" $command (replace "'" "'\\''" .) }}{{ end }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-console
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.console.replicas }}
  selector:
    matchLabels:
      {{- include "moldau.selector" . | nindent 6 }}
      app.kubernetes.io/component: console
  template: {{- include "moldau.worker" (dict "root" . "component" "console" "command" $command "port" 8080 "open" $open "secretName" $oidc.secretName "files" $oidc.caConfigMap "resources" .Values.console.resources) | nindent 4 }}
{{- if $open }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
  labels: {{- include "moldau.labels" . | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  sessionAffinity: ClientIP
  selector:
    {{- include "moldau.selector" . | nindent 4 }}
    app.kubernetes.io/component: console
  ports:
    - {name: http, port: 8080, targetPort: http}
{{- end }}
{{- if .Values.console.ingress.host }}
---
{{ include "moldau.ingress" (dict "root" . "component" "console" "ingress" .Values.console.ingress "sticky" $sticky) }}
{{- end }}
{{- end }}
