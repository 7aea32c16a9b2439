{{- if (.Values.logs).enabled }}
{{- $name := printf "%s-logs" (include "moldau.name" .) }}
{{- $logs := .Values.logs }}
{{- if and .Values.sasl.enabled (not $logs.loginSecretName) }}
{{- fail "logs.enabled with sasl needs logs.loginSecretName: a secret with the keys username and password, so that the administrator's password is not on every machine" }}
{{- end }}
{{- /* Its own warnings must not become records that cause further warnings. */}}
{{- $exclude := prepend $logs.exclude (printf "%s/%s_%s-?????_*" $logs.path .Release.Namespace $name) }}
{{- $config := dict "connector.class" "FileStreamSource" "topic" $logs.topic "file" (printf "%s/*/*/*.log" $logs.path) "container.format" "auto" "topic.creation.default.partitions" "-1" "topic.creation.default.replication.factor" "-1" }}
{{- range $key, $value := $logs.config }}
{{- if has $key (list "node" "file.exclude") }}
{{- fail (printf "logs.config must not have %s: the chart sets it. To exclude files use logs.exclude" $key) }}
{{- end }}
{{- if has $key (list "kubernetes.metadata" "kubernetes.annotations") }}
{{- fail (printf "logs.config must not have %s: use logs.metadata, which also grants the rights" $key) }}
{{- end }}
{{- $_ := set $config $key (include "moldau.text" $value) }}
{{- end }}
{{- $_ := set $config "node" "${env:NODE_NAME}" }}
{{- $_ := set $config "file.exclude" (join "," $exclude) }}
{{- $account := "" }}
{{- if ($logs.metadata).enabled }}
{{- $account = $logs.metadata.serviceAccountName | default $name }}
{{- $_ := set $config "kubernetes.metadata" "true" }}
{{- with $logs.metadata.annotations }}
{{- $_ := set $config "kubernetes.annotations" (join "," .) }}
{{- end }}
{{- end }}
{{- $connector := dict "name" "container-logs" "config" $config | toJson }}
{{- $volumes := list }}
{{- $mounts := list }}
{{- range $number, $path := prepend $logs.extraHostPaths $logs.path }}
{{- $volumes = append $volumes (dict "name" (printf "host-%d" $number) "hostPath" (dict "path" $path "type" "Directory")) }}
{{- $mounts = append $mounts (dict "name" (printf "host-%d" $number) "mountPath" $path "readOnly" true) }}
{{- end }}
{{- $security := .Values.podSecurityContext }}
{{- if $logs.runAsRoot }}
{{- $security = omit $security "runAsUser" "runAsNonRoot" }}
{{- $_ := set $security "runAsUser" 0 }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
data:
  # The REST API can read the machine's logs, so it listens only within the pod.
  worker.properties: |
    listeners=http://127.0.0.1:8083
    group.id={{ $name }}
    offset.storage.topic={{ $name }}-offsets
    moldau.connectors.file=none
  container-logs.json: {{ $connector | toJson }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "moldau.selector" . | nindent 6 }}
      app.kubernetes.io/component: logs
  template: {{- include "moldau.worker" (dict "root" . "component" "logs" "command" "connect run /etc/moldau/files/*" "port" 8083 "loginSecretName" $logs.loginSecretName "resources" $logs.resources "secretName" $logs.secretName "files" $name "checksum" (sha256sum $connector) "everyMachine" $logs "security" $security "extraVolumes" $volumes "extraVolumeMounts" $mounts "serviceAccount" $account) | nindent 4 }}
{{- if and $account (not ($logs.metadata).serviceAccountName) }}
{{- $role := printf "%s:%s" .Release.Namespace $name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
---
# RBAC cannot limit these rights to one node, or to the pods' metadata.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role | quote }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role | quote }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $role | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ $account }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
