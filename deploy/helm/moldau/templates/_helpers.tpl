{{- define "moldau.name" -}}
{{- $name := printf "%s-%s" .Release.Name .Chart.Name }}
{{- if contains .Chart.Name .Release.Name }}{{ $name = .Release.Name }}{{ end }}
{{- with .Values.fullnameOverride }}{{ $name = . }}{{ end }}
{{- $name | trunc 40 | trimSuffix "-" }}
{{- end }}

{{- /* A setting's value as text: Helm parses YAML integers as floats. */}}
{{- define "moldau.text" -}}
{{- if and (kindIs "float64" .) (eq (floor .) .) }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{- define "moldau.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "moldau.labels" -}}
{{ include "moldau.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "moldau.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- /* A node's host name in the headless service. */}}
{{- define "moldau.domain" -}}
{{ include "moldau.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* Not empty if the pods listen on IPv6 too. */}}
{{- define "moldau.ipv6" -}}
{{- if has "IPv6" (.Values.ipFamilies | default list) }}true{{ end }}
{{- end }}

{{- /* The host of a listener on all addresses. [::] also accepts IPv4. */}}
{{- define "moldau.anyHost" -}}
{{ include "moldau.ipv6" . | empty | ternary "0.0.0.0" "[::]" }}
{{- end }}

{{- /* The variable with a worker pod's address, as it is written before a port. */}}
{{- define "moldau.podHost" -}}
{{ include "moldau.ipv6" . | empty | ternary "POD_IP" "POD_HOST" }}
{{- end }}

{{- /* A shell command that copies an address to another variable, in brackets if it is an IPv6 address. The cluster
chooses the family of a pod's or machine's first address, so only the pod can tell. */}}
{{- define "moldau.bracket" -}}
case ${{ .from }} in *:*) export {{ .to }}="[${{ .from }}]" ;; *) export {{ .to }}="${{ .from }}" ;; esac
{{- end }}

{{- /* The first lines of a Service's spec. Without them, it has only the cluster's first family. */}}
{{- define "moldau.ipFamilies" -}}
{{- with .Values.ipFamilies }}
  ipFamilyPolicy: {{ eq (len .) 1 | ternary "SingleStack" "RequireDualStack" }}
  ipFamilies: {{ toJson . }}
{{- end }}
{{- end }}

{{- /* Not empty if the registry serves https: the console sends passwords only over https. */}}
{{- define "moldau.registryHttps" -}}
{{- if and .Values.registry.enabled .Values.registry.https .Values.tls.enabled .Values.sasl.enabled }}true{{ end }}
{{- end }}

{{- /* The name by which registries reach each other over https. */}}
{{- define "moldau.registryDomain" -}}
{{ include "moldau.name" . }}-registries.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "moldau.voters" -}}
{{- $voters := list }}
{{- range $id := until (int .Values.controllers) }}
{{- $voters = append $voters (printf "%d@%s-%d.%s:9093" $id (include "moldau.name" $) $id (include "moldau.domain" $)) }}
{{- end }}
{{- join "," $voters }}
{{- end }}

{{- /* 16 bytes in base64, as Kafka writes ids: always the same for a release in a namespace. */}}
{{- define "moldau.clusterId" -}}
{{ .Values.clusterId | default (printf "%sA" (printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 21)) }}
{{- end }}

{{- /* The address of a console or registry behind its ingress. */}}
{{- define "moldau.url" -}}
{{ empty .tlsSecretName | ternary "http" "https" }}://{{ .host }}{{ .path | trimSuffix "/" }}
{{- end }}

{{- /* `https`: the process behind it serves https. `sticky`: a cookie keeps each browser on one pod. */}}
{{- define "moldau.ingress" -}}
{{- $annotations := .ingress.annotations | default dict }}
{{- if .https }}
{{- $annotations = merge (dict) $annotations (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") }}
{{- end }}
{{- if .sticky }}
{{- $annotations = merge (dict) $annotations (dict "nginx.ingress.kubernetes.io/affinity" "cookie" "nginx.ingress.kubernetes.io/affinity-mode" "persistent") }}
{{- end }}
{{- $name := printf "%s-%s" (include "moldau.name" .root) .component }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" .root | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .ingress.tlsSecretName }}
  tls:
    - hosts: [{{ $.ingress.host | quote }}]
      secretName: {{ . }}
  {{- end }}
  rules:
    - host: {{ .ingress.host | quote }}
      http:
        paths:
          - path: {{ .ingress.path }}
            pathType: Prefix
            backend: {service: {name: {{ $name }}, port: {name: {{ empty .https | ternary "http" "https" }}}}}
{{- end }}

{{- define "moldau.protocol" -}}
{{ .Values.sasl.enabled | ternary "SASL_" "" }}{{ .Values.tls.enabled | ternary "SSL" "PLAINTEXT" }}
{{- end }}

{{- /* Rejects an upgrade that changes the protocol between nodes. Its first new pod could reach no other node, so it would
never become ready, and the update would wait for ever. */}}
{{- define "moldau.checkProtocol" -}}
{{- $name := include "moldau.name" . }}
{{- $new := include "moldau.protocol" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $old := "" }}
{{- range $container := dig "spec" "template" "spec" "containers" list $live }}
{{- range $container.env }}
{{- if and (eq $container.name "moldau") (eq .name "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP") (not $old) }}
{{- $old = splitList "," .value | first | trimPrefix "CLIENTS:" }}
{{- end }}
{{- end }}
{{- end }}
{{- $running := dig "spec" "replicas" 0 $live | int }}
{{- if and $old (ne $old $new) (gt $running 0) (gt (max $running .Values.replicas) 1) (ne (toString .Values.changeProtocolTo) $new) }}
{{- fail (printf "this upgrade changes tls.enabled or sasl.enabled, and so the nodes' protocol from %s to %s. Old and new nodes cannot talk to each other, so a rolling update would never finish. To accept a short outage, upgrade with --set changeProtocolTo=%s and without --wait, and then restart all nodes together: %s" $old $new $new (include "moldau.restartNodes" .)) }}
{{- end }}
{{- end }}

{{- define "moldau.restartNodes" -}}
kubectl -n {{ .Release.Namespace }} delete pod -l app.kubernetes.io/instance={{ .Release.Name }},app.kubernetes.io/component=node
{{- end }}

{{- /* A shell command that writes the administrator's client settings. */}}
{{- define "moldau.administrator" -}}
(umask 077 && printf '%s\n' security.protocol={{ include "moldau.protocol" . }}
{{- if .Values.tls.enabled }} ssl.ca.location=/etc/moldau/tls/ca.crt{{ end }}
{{- if .Values.sasl.enabled }} sasl.mechanism=PLAIN sasl.username=admin "sasl.password=$ADMIN_PASSWORD"{{ end }} >/tmp/client.properties)
{{- end }}

{{- /* The default of moldau.balancer.enable: what the running nodes have, or true for a new cluster. To `helm template`
every release is new, but a running one has another storage.format. */}}
{{- define "moldau.balancer" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "moldau.name" .) }}
{{- range $container := dig "spec" "template" "spec" "containers" list $live }}
{{- range $container.env }}
{{- if and (eq $container.name "moldau") (eq .name "MOLDAU_MOLDAU_BALANCER_ENABLE") }}{{ .value }}{{ end }}
{{- end }}
{{- end }}
{{- if and (not $live) .Release.IsInstall (eq (.Values.storage.format | default "install") "install") }}true{{ end }}
{{- end }}

{{- define "moldau.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "moldau.check" -}}
{{- if lt (int .Values.replicas) (int .Values.controllers) }}
{{- fail (printf "replicas (%d) must not be less than controllers (%d). For a new cluster of fewer nodes set controllers too, to 1 or 3" (int .Values.replicas) (int .Values.controllers)) }}
{{- end }}
{{- if and .Values.external.enabled (eq .Values.external.type "LoadBalancer") (not .Values.external.host) }}
{{- fail "external.enabled needs external.host: a name for each node, such as kafka-{id}.example.org" }}
{{- end }}
{{- if and .Values.external.enabled (eq .Values.external.type "LoadBalancer") (not (contains "{id}" .Values.external.host)) }}
{{- fail (printf "external.host (%s) must have {id}, the node's id: each node has an address of its own" .Values.external.host) }}
{{- end }}
{{- if and .Values.external.enabled (eq .Values.external.type "NodePort") (lt (int .Values.external.port) 30000) }}
{{- fail (printf "external.port (%d) must be 30000 or more for a NodePort" (int .Values.external.port)) }}
{{- end }}
{{- if and .Values.console.ingress.host (not .Values.sasl.enabled) }}
{{- fail "console.ingress needs sasl.enabled: everybody who reaches a console without logins could change the cluster" }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.secretName) }}
{{- fail "tls.enabled needs tls.secretName: a secret with tls.key, tls.crt and ca.crt" }}
{{- end }}
{{- if and .Values.sasl.enabled (not .Values.sasl.secretName) }}
{{- fail (printf "sasl.enabled needs sasl.secretName: a secret with the key `%s`" .Values.sasl.secretKey) }}
{{- end }}
{{- include "moldau.checkProtocol" . }}
{{- end }}

{{- /* The pod of one of Moldau's other processes. `open`: others reach it; `login`: it has a login of its own;
`loginSecretName`: the secret with another login than the administrator's; `https`: it gets the key of the certificate;
`everyMachine`: the scheduling values of a DaemonSet; `checksum`: of files whose change restarts it;
`serviceAccount`: the account whose API token it gets; `readiness`: the path of its readiness route;
`program`: the name of a stream program, which also has a `scheme`, and may have an `image` and a working `directory`. */}}
{{- define "moldau.worker" -}}
{{- $root := .root }}
metadata:
  labels:
    {{- include "moldau.labels" $root | nindent 4 }}
    app.kubernetes.io/component: {{ .component }}
    {{- with .program }}
    moldau/program: {{ quote . }}
    {{- end }}
  {{- with .checksum }}
  annotations:
    checksum/files: {{ . | quote }}
  {{- end }}
spec:
  {{- if .program }}
  terminationGracePeriodSeconds: {{ $root.Values.terminationGracePeriodSeconds }}
  {{- else }}
  # Its HTTP listener answers to the name of its service.
  hostname: {{ include "moldau.name" $root }}-{{ .component }}
  {{- end }}
  enableServiceLinks: false
  automountServiceAccountToken: {{ not (empty .serviceAccount) }}
  {{- with .serviceAccount }}
  serviceAccountName: {{ . }}
  {{- end }}
  securityContext: {{- toYaml (.security | default $root.Values.podSecurityContext) | nindent 4 }}
  {{- with $root.Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- $scheduling := .everyMachine | default $root.Values }}
  {{- with (.everyMachine).priorityClassName }}
  priorityClassName: {{ . }}
  {{- end }}
  {{- with $scheduling.nodeSelector }}
  nodeSelector: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $scheduling.tolerations }}
  tolerations: {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: {{ .component }}
      {{- if .image }}
      image: {{ quote .image }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      {{- else }}
      {{- include "moldau.image" $root | nindent 6 }}
      {{- end }}
      command: [sh, -euc]
      args:
        - |
          cp /etc/moldau/client/client.properties /tmp/client.properties
          {{- if and $root.Values.sasl.enabled .login }}
          printf '%s\n' sasl.mechanism=PLAIN sasl.username=admin "sasl.password=$ADMIN_PASSWORD" >>/tmp/client.properties
          {{- end }}
          {{- if and $root.Values.sasl.enabled .loginSecretName }}
          printf '%s\n' sasl.mechanism=SCRAM-SHA-512 "sasl.username=$LOGIN_USER" "sasl.password=$LOGIN_PASSWORD" >>/tmp/client.properties
          {{- end }}
          {{- if include "moldau.ipv6" $root }}
          {{ include "moldau.bracket" (dict "from" "POD_IP" "to" "POD_HOST") }}
          {{- end }}
          {{- with .directory }}
          cd {{ . }}
          {{- end }}
          exec moldau {{ .command }}
      env:
        - name: MOLDAU_BOOTSTRAP
          value: {{ include "moldau.name" $root }}.{{ $root.Release.Namespace }}:9092
        - name: MOLDAU_COMMAND_CONFIG
          value: /tmp/client.properties
        {{- with $root.Values.defaults }}
        - name: MOLDAU_DEFAULTS
          value: {{ quote . }}
        {{- end }}
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        {{- if .everyMachine }}
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- end }}
        {{- if and $root.Values.sasl.enabled .loginSecretName }}
        - name: LOGIN_USER
          valueFrom: {secretKeyRef: {name: {{ .loginSecretName }}, key: username}}
        - name: LOGIN_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ .loginSecretName }}, key: password}}
        {{- end }}
        {{- if or .https .program }}
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        {{- end }}
        {{- if and $root.Values.sasl.enabled .login }}
        - name: ADMIN_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ $root.Values.sasl.secretName }}, key: {{ $root.Values.sasl.secretKey }}}}
        {{- end }}
      {{- with .secretName }}
      envFrom:
        - secretRef: {name: {{ . }}}
      {{- end }}
      ports:
        - {name: http, containerPort: {{ .port }}}
      {{- if .program }}
      # /health fails during a rebuild, and while an input topic is missing. This probe allows a day for that.
      startupProbe:
        httpGet: {path: /health, port: http, scheme: {{ upper .scheme }}}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 43200
      # An update moves to the next pod once this pod has restored its partitions.
      readinessProbe:
        httpGet: {path: /readyz, port: http, scheme: {{ upper .scheme }}}
        periodSeconds: 5
        timeoutSeconds: 5
      livenessProbe:
        httpGet: {path: /health, port: http, scheme: {{ upper .scheme }}}
        periodSeconds: 10
        timeoutSeconds: 10
        failureThreshold: 6
      # Keep serving queries until the Service has stopped sending them here.
      lifecycle:
        preStop: {exec: {command: [sleep, "5"]}}
      {{- else if .readiness }}
      readinessProbe:
        httpGet: {path: {{ .readiness }}, port: http}
        periodSeconds: 5
        timeoutSeconds: 5
      {{- else if .open }}
      readinessProbe:
        tcpSocket: {port: http}
        periodSeconds: 5
      {{- end }}
      resources: {{- toYaml .resources | nindent 8 }}
      {{- include "moldau.containerSecurity" $root | nindent 6 }}
      volumeMounts:
        - {name: client, mountPath: /etc/moldau/client, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if $root.Values.tls.enabled }}
        - {name: tls, mountPath: /etc/moldau/tls, readOnly: true}
        {{- end }}
        {{- if .files }}
        - {name: files, mountPath: /etc/moldau/files, readOnly: true}
        {{- end }}
        {{- with .extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: client
      configMap: {name: {{ include "moldau.name" $root }}-client}
    - {name: tmp, emptyDir: {}}
    {{- if $root.Values.tls.enabled }}
    - name: tls
      secret:
        secretName: {{ $root.Values.tls.secretName }}
        {{- if .https }}
        defaultMode: 0440
        {{- else }}
        items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
    {{- end }}
    {{- with .files }}
    - name: files
      configMap: {name: {{ . }}}
    {{- end }}
    {{- with .extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
