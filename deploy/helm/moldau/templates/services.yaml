{{- include "moldau.check" . }}
# The bootstrap address for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "moldau.name" . }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  selector:
    {{- include "moldau.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
---
# A name for each node. Controllers must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "moldau.name" . }}-nodes
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "moldau.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: controller, port: 9093, targetPort: controller}
    - {name: metrics, port: 9644, targetPort: metrics}
{{- if .Values.external.enabled }}
{{- range $id := until (int .Values.replicas) }}
---
# How clients outside reach node {{ $id }}.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "moldau.name" $ }}-external-{{ $id }}
  labels: {{- include "moldau.labels" $ | nindent 4 }}
  {{- with $.Values.external.annotations }}
  annotations: {{- toYaml . | replace "{id}" (toString $id) | nindent 4 }}
  {{- end }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  type: {{ $.Values.external.type }}
  externalTrafficPolicy: Local
  # A lagging node still leads partitions.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ include "moldau.name" $ }}-{{ $id }}
  ports:
    - name: kafka
      targetPort: external
      {{- if eq $.Values.external.type "NodePort" }}
      port: 9094
      nodePort: {{ add $.Values.external.port $id }}
      {{- else }}
      port: {{ $.Values.external.port }}
      {{- end }}
{{- end }}
{{- end }}
