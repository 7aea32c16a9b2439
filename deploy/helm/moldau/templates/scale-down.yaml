{{- $name := include "moldau.name" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $leaving := untilStep (int (sub (dig "spec" "replicas" 0 $live) 1)) (int (sub .Values.replicas 1)) -1 }}
{{- if $leaving }}
{{- $bootstrap := list }}
{{- range $id := until (int .Values.controllers) }}
{{- $bootstrap = append $bootstrap (printf "%s-%d.%s:9092" $name $id (include "moldau.domain" $)) }}
{{- end }}
# Removes nodes from the cluster before their pods are deleted. Only an upgrade that lowers `replicas` has this Job, so
# a restart never drains. If it fails, Helm deletes no pod, and the upgrade can be repeated.
# It runs again afterwards, because a pod that was recreated just before its deletion has joined again.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  labels: {{- include "moldau.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels:
        {{- include "moldau.labels" . | nindent 8 }}
        app.kubernetes.io/component: scale-down
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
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
      containers:
        - name: scale-down
          {{- include "moldau.image" . | nindent 10 }}
          command: [sh, -euc]
          args:
            - |
              {{ include "moldau.administrator" . }}
              {{- if gt (len $leaving) 1 }}
              # So that no partition moves to a node that leaves later.
              for id in {{ join " " (rest $leaving) }}; do
                moldau cluster alter "$id" --set 'cordoned.log.dirs=*' || echo "node $id is not cordoned yet" >&2
              done
              {{- end }}
              # A node joins again if its pod is recreated meanwhile, so repeat until none of them is listed.
              while true; do
                # The exit code 3 means that the node is not in the cluster.
                for id in {{ join " " $leaving }}; do
                  moldau cluster leave "$id" --yes{{ with (.Values.scaleDown).throttle }} --throttle {{ include "moldau.text" . | squote }}{{ end }} || [ $? = 3 ]
                done
                brokers=$(moldau cluster brokers)
                echo "$brokers" | grep -Eq '^ *({{ join "|" $leaving }}) ' || break
              done
          env:
            # The controllers, because they stay.
            - name: MOLDAU_BOOTSTRAP
              value: {{ join "," $bootstrap }}
            - name: MOLDAU_COMMAND_CONFIG
              value: /tmp/client.properties
            {{- if .Values.sasl.enabled }}
            - name: ADMIN_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ .Values.sasl.secretName }}, key: {{ .Values.sasl.secretKey }}}}
            {{- end }}
          resources: {{- toYaml ((.Values.scaleDown).resources | default dict) | nindent 12 }}
          {{- include "moldau.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/moldau/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ .Values.tls.secretName }}
            items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
{{- end }}
