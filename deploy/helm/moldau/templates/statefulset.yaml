{{- $name := include "moldau.name" . }}
{{- $protocol := include "moldau.protocol" . }}
{{- $jaas := "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"admin\" password=\"$(ADMIN_PASSWORD)\" user_admin=\"$(ADMIN_PASSWORD)\";" }}
{{- $any := include "moldau.anyHost" . }}
{{- $copies := min 3 .Values.replicas }}
{{- $config := merge (deepCopy .Values.config) (dict "default.replication.factor" $copies "min.insync.replicas" (max 1 (sub $copies 1))) }}
{{- if not (hasKey $config "moldau.balancer.enable") }}
{{- with include "moldau.balancer" . }}{{ $_ := set $config "moldau.balancer.enable" . }}{{ end }}
{{- end }}
{{- if and (include "moldau.ipv6" .) (not (hasKey $config "moldau.metrics.listener")) }}
{{- /* Without a host, the probes' listener accepts both families. */}}
{{- $_ := set $config "moldau.metrics.listener" ":9644" }}
{{- end }}
{{- $annotations := deepCopy .Values.podAnnotations }}
{{- if not .Values.metrics.podMonitor }}
{{- $annotations = merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9644") }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "moldau.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # Controllers need each other to be ready. Updates still go one by one.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.storage.whenDeleted }}
    whenScaled: {{ .Values.storage.whenScaled }}
  selector:
    matchLabels:
      {{- include "moldau.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        {{- include "moldau.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations: {{- toYaml $annotations | nindent 8 }}
    spec:
      # Service environment variables would be mistaken for settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if .Values.spreadBy }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ .Values.spreadBy }}
                labelSelector:
                  matchLabels:
                    {{- include "moldau.selector" $ | nindent 20 }}
                    app.kubernetes.io/component: node
      {{- end }}
      containers:
        - name: moldau
          {{- include "moldau.image" . | nindent 10 }}
          # Nodes after the controllers are brokers only.
          command: [sh, -euc]
          args:
            - |
              if [ "$KAFKA_NODE_ID" -ge {{ .Values.controllers }} ]; then
                export KAFKA_PROCESS_ROLES=broker KAFKA_LISTENERS=CLIENTS://{{ $any }}:9092 MOLDAU_AUTO_FORMAT_ENABLE=true
              fi
              {{- if .Values.external.enabled }}
              {{- $host := .Values.external.host | default "{host}" | replace "{id}" "$KAFKA_NODE_ID" | replace "{host}" "$HOST_IP" }}
              {{- if include "moldau.ipv6" . }}
              {{ include "moldau.bracket" (dict "from" "HOST_IP" "to" "HOST_IP") }}
              {{- end }}
              export KAFKA_LISTENERS="$KAFKA_LISTENERS,EXTERNAL://{{ $any }}:9094"
              export KAFKA_ADVERTISED_LISTENERS="$KAFKA_ADVERTISED_LISTENERS,EXTERNAL://{{ $host }}:
              {{- if eq .Values.external.type "NodePort" }}$(({{ .Values.external.port }} + KAFKA_NODE_ID)){{ else }}{{ .Values.external.port }}{{ end }}"
              {{- end }}
              # A node that has left joins again in a new pod, as after scaling up, but not when its container restarts.
              [ -e /tmp/started ] || rm -f /var/lib/moldau/left-cluster /var/lib/moldau/*/left-cluster
              touch /tmp/started
              # So does a node that was down when it was removed: its pod exists only while `replicas` includes it.
              export MOLDAU_REJOIN_ENABLE=true
              # For `kubectl exec ... -- moldau`.
              {{ include "moldau.administrator" . }}
              exec moldau serve --container
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KAFKA_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: CLUSTER_ID
              value: {{ include "moldau.clusterId" . }}
            {{- with .Values.defaults }}
            - name: MOLDAU_DEFAULTS
              value: {{ quote . }}
            {{- end }}
            # Controllers with empty volumes would start a new, empty cluster.
            {{- $format := .Values.storage.format | default "install" }}
            - name: MOLDAU_AUTO_FORMAT_ENABLE
              value: {{ or (eq $format "always") (and (eq $format "install") .Release.IsInstall) | quote }}
            - name: KAFKA_PROCESS_ROLES
              value: broker,controller
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: {{ include "moldau.voters" . }}
            - name: KAFKA_CONTROLLER_LISTENER_NAMES
              value: CONTROLLER
            - name: KAFKA_INTER_BROKER_LISTENER_NAME
              value: CLIENTS
            - name: KAFKA_LISTENERS
              value: CLIENTS://{{ $any }}:9092,CONTROLLER://{{ $any }}:9093
            - name: KAFKA_ADVERTISED_LISTENERS
              value: CLIENTS://$(POD_NAME).{{ include "moldau.domain" . }}:9092
            - name: KAFKA_LISTENER_SECURITY_PROTOCOL_MAP
              value: CLIENTS:{{ $protocol }},CONTROLLER:{{ $protocol }}{{ if .Values.external.enabled }},EXTERNAL:{{ $protocol }}{{ end }}
            {{- if .Values.external.enabled }}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - name: KAFKA_SSL_KEYSTORE_TYPE
              value: PEM
            - name: KAFKA_SSL_KEYSTORE_LOCATION
              value: /etc/moldau/tls
            - name: KAFKA_SSL_TRUSTSTORE_TYPE
              value: PEM
            - name: KAFKA_SSL_TRUSTSTORE_LOCATION
              value: /etc/moldau/tls/ca.crt
            {{- end }}
            {{- if .Values.sasl.enabled }}
            - name: ADMIN_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ .Values.sasl.secretName }}, key: {{ .Values.sasl.secretKey }}}}
            - name: KAFKA_SASL_ENABLED_MECHANISMS
              value: PLAIN,SCRAM-SHA-512
            - name: KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL
              value: PLAIN
            - name: KAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL
              value: PLAIN
            - name: MOLDAU_LISTENER_NAME_CLIENTS_PLAIN_SASL_JAAS_CONFIG
              value: {{ $jaas | quote }}
            - name: MOLDAU_LISTENER_NAME_CONTROLLER_PLAIN_SASL_JAAS_CONFIG
              value: {{ $jaas | quote }}
            {{- if .Values.external.enabled }}
            - name: MOLDAU_LISTENER_NAME_EXTERNAL_PLAIN_SASL_JAAS_CONFIG
              value: {{ $jaas | quote }}
            {{- end }}
            - name: KAFKA_AUTHORIZER_CLASS_NAME
              value: org.apache.kafka.metadata.authorizer.StandardAuthorizer
            - name: KAFKA_SUPER_USERS
              value: User:admin
            - name: MOLDAU_METRICS_PRINCIPAL
              value: User:admin
            {{- end }}
            {{- range $key, $value := $config }}
            - name: MOLDAU_{{ $key | replace "_" "__" | replace "-" "___" | replace "." "_" | upper }}
              value: {{ include "moldau.text" $value | quote }}
            {{- end }}
            - name: MOLDAU_BOOTSTRAP
              value: {{ $name }}.{{ .Release.Namespace }}:9092
            - name: MOLDAU_COMMAND_CONFIG
              value: /tmp/client.properties
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: metrics, containerPort: 9644}
            {{- if .Values.external.enabled }}
            - {name: external, containerPort: 9094}
            {{- end }}
          # Nothing responds before the logs are recovered, which may take long after a crash.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 900
          # Updates and drains move to the next node once this node's replicas are in sync.
          readinessProbe:
            httpGet: {path: /readyz/replicas, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "moldau.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/moldau}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/moldau/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ .Values.tls.secretName }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: {{- toYaml .Values.storage.accessModes | nindent 10 }}
        {{- with .Values.storage.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
