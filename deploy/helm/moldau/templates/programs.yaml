{{- $prefix := include "moldau.name" . }}
{{- $podNames := printf "%s-programs" $prefix }}
{{- if .Values.programs }}
# A name for each pod of a stream program. Over https, the pods query each other by these names.
apiVersion: v1
kind: Service
metadata:
  name: {{ $podNames }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  clusterIP: None
  # A pod serves its first partitions while it still restores the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "moldau.selector" . | nindent 4 }}
    app.kubernetes.io/component: program
  ports:
    - {name: http, port: 8084, targetPort: http}
{{- end }}
{{- range $key, $program := .Values.programs }}
{{- $name := printf "%s-program-%s" $prefix $key }}
{{- $replicas := hasKey $program "replicas" | ternary $program.replicas 2 | int }}
{{- $args := $program.args | default list }}
{{- $certificate := $program.certificateSecretName }}
{{- $scheme := empty $certificate | ternary "http" "https" }}
{{- $storage := $program.storage | default dict }}
{{- $selector := merge (dict "app.kubernetes.io/component" "program" "moldau/program" $key) (include "moldau.selector" $ | fromYaml) }}
{{- if gt (len $name) 52 }}
{{- fail (printf "programs.%s: the name %s has more than the 52 characters that a StatefulSet allows; shorten it, or set fullnameOverride" $key $name) }}
{{- end }}
{{- if and $.Values.sasl.enabled (not $program.loginSecretName) }}
{{- fail (printf "programs.%s with sasl needs loginSecretName: a secret with the keys username and password, so that the program does not run as the administrator" $key) }}
{{- end }}
{{- if and (gt $replicas 1) (or (has "--rebuild" $args) (has "--rebuild-all" $args)) }}
{{- fail (printf "programs.%s: a rebuild needs replicas=1. It waits until the old pods have stopped, and a rolling update stops them only after the new pod is ready. Afterwards, remove the flag and raise replicas again" $key) }}
{{- end }}
{{- $settings := dict "moldau.standby" true }}
{{- range $setting, $value := $program.settings }}
{{- if has $setting (list "state.dir" "application.server") }}
{{- fail (printf "programs.%s.settings must not have %s: the chart sets it" $key $setting) }}
{{- end }}
{{- $_ := set $settings $setting $value }}
{{- end }}
{{- $words := list $program.app (printf "--http=%s:8084" (include "moldau.anyHost" $)) "-X" "state.dir=/var/lib/moldau-streams" }}
{{- range $setting, $value := $settings }}
{{- $words = concat $words (list "-X" (printf "%s=%s" $setting (include "moldau.text" $value))) }}
{{- end }}
{{- if $.Values.sasl.enabled }}{{ $words = append $words "--login" }}{{ end }}
{{- range list $name (printf "%s.%s" $name $.Release.Namespace) (printf "%s.%s.svc" $name $.Release.Namespace) }}
{{- $words = append $words (print "--name=" .) }}
{{- end }}
{{- $volumes := $program.extraVolumes | default list }}
{{- $mounts := prepend ($program.extraVolumeMounts | default list) (dict "name" "state" "mountPath" "/var/lib/moldau-streams") }}
{{- /* Prefer the pod's address, because DNS caches keep the address of a replaced pod. A certificate needs a name. */}}
{{- $host := print "$" (include "moldau.podHost" $) }}
{{- if $certificate }}
{{- $host = printf "$POD_NAME.%s.%s.svc" $podNames $.Release.Namespace }}
{{- $words = append $words "--certificate=/etc/moldau/https" }}
{{- $volumes = append $volumes (dict "name" "https" "secret" (dict "secretName" $certificate "defaultMode" 0440)) }}
{{- $mounts = append $mounts (dict "name" "https" "mountPath" "/etc/moldau/https" "readOnly" true) }}
{{- end }}
{{- $command := printf "streams run -X \"application.server=%s:8084\"" $host }}
{{- /* Quote each word for the shell. Kubernetes turns $$ into $, and would otherwise expand $(NAME). */}}
{{- range concat $words $args }}{{ $command = printf "%s '%s'" $command (. | replace "'" "'\\''" | replace "$" "$$") }}{{ end }}
{{- $pod := dict "root" $ "component" "program" "program" $key "image" $program.image "command" $command "port" 8084 "scheme" $scheme "loginSecretName" $program.loginSecretName "secretName" $program.secretName "resources" ($program.resources | default dict) "extraVolumes" $volumes "extraVolumeMounts" $mounts }}
{{- with $program.files }}
{{- $pod = merge $pod (dict "files" $name "directory" "/etc/moldau/files" "checksum" (toJson . | sha256sum)) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" $ | nindent 4 }}
data:
  {{- range $file, $content := . }}
  {{ $file }}: {{ $content | toJson }}
  {{- end }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $podNames }}
  replicas: {{ $replicas }}
  # An upgrade can then replace or remove a pod that never became ready. Updates still go one by one.
  podManagementPolicy: Parallel
  # With an explicit partition, a pod that is deleted during an update returns in the new version.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template: {{- include "moldau.worker" $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: state}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $storage.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ $storage.size | default "10Gi" }}}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" $ | nindent 4 }}
spec:
  {{- include "moldau.ipFamilies" $ }}
  selector: {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: {{ $scheme }}, port: 8084, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  # A program that cannot start must not block the drain of a machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
{{- if $.Values.metrics.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "moldau.labels" $ | nindent 4 }}
    {{- with $.Values.metrics.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- with $certificate }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}
        ca: {secret: {name: {{ . }}, key: ca.crt}}
      {{- end }}
      relabelings:
        - {targetLabel: job, replacement: moldau-workers}
{{- end }}
{{- end }}
