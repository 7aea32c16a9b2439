{{- if or .Values.console.enabled .Values.registry.enabled .Values.connect.enabled (.Values.logs).enabled .Values.programs }}
# How the console, the registry and connectors reach the nodes; the console's users log in themselves.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "moldau.name" . }}-client
  labels: {{- include "moldau.labels" . | nindent 4 }}
data:
  client.properties: |
    security.protocol={{ include "moldau.protocol" . }}
    {{- if .Values.tls.enabled }}
    ssl.ca.location=/etc/moldau/tls/ca.crt
    {{- end }}
{{- end }}
