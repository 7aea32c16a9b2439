# The image is built from deploy/Dockerfile.
image:
  repository: moldau
  tag: ""          # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []
fullnameOverride: ""
# "": derived from the namespace and release name. Reused or restored volumes need their existing id.
clusterId: ""
# The set of defaults for the nodes and services, such as "0.7"; `moldau defaults` explains it. Choose it in your own
# values, as ../sample-values.yaml does. The chart chooses none, so that an upgrade does not change a working job.
defaults: ""

# The IP families of the listeners and Services: [IPv6], or [IPv4, IPv6] or [IPv6, IPv4] in a dual-stack cluster.
# []: the pods listen on IPv4 only. Kubernetes rejects a later change of a Service's first family.
ipFamilies: []

# Nodes. The first `controllers` of them keep the metadata and elect leaders; it must not change later.
replicas: 3
controllers: 3
# A `helm upgrade` that lowers `replicas` first runs `moldau cluster leave` for those nodes, in the Job NAME-scale-down.
# The Job runs again after the upgrade, in case a pod was recreated in between.
# Give it a --timeout that is long enough for the copying, and change nothing else in that upgrade. If it fails, repeat
# it; to keep a node instead, delete its pod if it has left, or else reset its cordoned.log.dirs.
# `kubectl scale`, `helm rollback` and `helm template` (Argo CD) do not run the Job: run that command yourself first.
scaleDown:
  throttle: ""     # bytes per second, such as 50MB
  resources: {}

# Settings of all nodes, by Kafka's names. By default topics have 3 replicas, of which 2 must confirm a record; fewer
# where there are not so many nodes. moldau.balancer.enable is true for a new installation, and an upgrade keeps what
# the nodes have. With `helm template`, set it here: otherwise it is true only while storage.format is install.
config:
  auto.create.topics.enable: false
  # Tiered storage. Its secrets belong in `extraEnv`.
  # remote.log.storage.system.enable: true
  # moldau.remote.storage.url: s3://archive/moldau

storage:
  # When controllers format an empty volume. install: until the first `helm upgrade`. always: for a replaced volume.
  # never: for a running cluster whose manifests come from `helm template`. Broker-only nodes always format.
  format: install
  # Kubernetes rejects later changes of the size and class: edit the volume claims instead.
  size: 100Gi
  storageClassName: ""     # "": the cluster's default
  accessModes: [ReadWriteOnce]
  # Whether the volumes stay when the release is deleted, or scaled down: Retain or Delete.
  whenDeleted: Retain
  whenScaled: Retain

# TLS for clients, and between nodes. The secret has tls.key, tls.crt and ca.crt, as cert-manager makes it; NOTES.txt
# says which names the certificate must contain. A renewed secret is taken without a restart.
tls:
  enabled: false
  secretName: ""

# Logins. The secret has the password of the user `admin`: letters, digits, - and _. The nodes log in to each other with
# it, and so does the first administrator (PLAIN), who makes further users (`moldau user create`, SCRAM). With logins
# ACLs are in force.
sasl:
  enabled: false
  secretName: ""
  secretKey: password

# A change of tls.enabled or sasl.enabled needs a restart of all nodes together, so `helm upgrade` rejects it. To accept
# the outage, name the new protocol here: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. Then delete the nodes' pods.
# `helm template` (Argo CD) cannot see the running nodes, and rejects nothing.
changeProtocolTo: ""

# Clients outside of the Kubernetes cluster: a Service for each node, and an address by which clients reach it.
external:
  enabled: false
  type: LoadBalancer       # or NodePort
  # {id} stands for the node's id. "" with NodePort: the address of the machine that the node is on.
  host: ""                 # kafka-{id}.example.org
  port: 9094               # NodePort: the port of node 0; the others have the next ones. 30000 or more
  annotations: {}          # of the Services, also with {id}

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 2Gi}
nodeSelector: {}
tolerations: []
# "": nodes may share a machine. A topology key, such as kubernetes.io/hostname, keeps them apart if it can.
spreadBy: kubernetes.io/hostname
affinity: {}               # instead of `spreadBy`
topologySpreadConstraints: []
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 0
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
terminationGracePeriodSeconds: 60
# As in a pod's specification; for the nodes.
extraEnv: []
#  - name: AWS_ACCESS_KEY_ID
#    valueFrom: {secretKeyRef: {name: archive, key: access-key-id}}
#  - name: AWS_SECRET_ACCESS_KEY
#    valueFrom: {secretKeyRef: {name: archive, key: secret-access-key}}
#  - name: MOLDAU_REMOTE_STORAGE_KEYS
#    valueFrom: {secretKeyRef: {name: archive, key: encryption-keys}}
extraVolumes: []
extraVolumeMounts: []

# How many nodes may be unavailable while machines are drained.
podDisruptionBudget:
  maxUnavailable: 1

# For Prometheus Operator: a PodMonitor instead of the usual annotations, and the alerts of deploy/alerts.yml.
metrics:
  podMonitor: false
  alerts: false
  labels: {}               # by which your Prometheus finds both, such as release: kube-prometheus-stack
  # ConfigMaps with the dashboards, for Grafana's sidecar.
  dashboards: false
  dashboardLabels: {grafana_dashboard: "1"}

# The console and the schema registry require logins (`sasl`) if they are reachable from outside their pod. Without
# them the console listens in its pod only: `kubectl port-forward` opens it.
console:
  enabled: false
  # A session lives in one replica. With more than one, ingress-nginx and Traefik are told to keep each browser on its
  # replica with a cookie. Other controllers need their own `ingress.annotations` or `serviceAnnotations` for that.
  replicas: 1
  serviceAnnotations: {}
  url: ""          # the address in browsers, behind a proxy of your own
  # Single sign-on. The brokers need OAUTHBEARER and the provider's keys, in `config`.
  oidc:
    issuer: ""
    clientId: ""
    secretName: ""   # a Secret with the key MOLDAU_OIDC_CLIENT_SECRET, if the client has a secret
    scopes: []       # besides openid and profile
    parameters: {}   # of the authorization request, such as `audience: kafka`
    caConfigMap: ""  # a ConfigMap with the key ca.crt, if the provider has a private CA
  ingress: &ingress
    host: ""       # makes an Ingress
    path: /
    className: ""
    annotations: {}
    tlsSecretName: ""
  resources: {}
registry:
  enabled: false
  replicas: 2
  # With `tls` and `sasl` it serves https, with the certificate of `tls`. The console needs that to show schemas.
  # false: plain HTTP, until the certificate has the registry's names and the clients are ready.
  https: true
  # ingress-nginx is told to connect to the pods over https. Other controllers need their own `annotations` for that.
  ingress: *ingress
  resources: {}
connect:
  enabled: false
  # The workers form a cluster: connectors that are created through the REST API are kept in topics, and shared.
  cluster: false
  replicas: 1      # more only with `cluster`, and without `connectors`
  # One file for each connector, as `moldau connect run` takes them. Passwords: ${env:NAME}, from `secretName`.
  # A change restarts the worker.
  connectors: {}
  #  logs.json: |
  #    {"name": "logs", "connector.class": "FileStreamSource", "file": "/data/app.log", "topic": "logs"}
  secretName: ""   # its keys are variables of the process
  extraVolumes: []
  extraVolumeMounts: []
  resources: {}
# Stream programs. Each is a StatefulSet with a volume for its state, and the Service NAME-program-KEY on port 8084.
# Only `app` is required. An upgrade replaces one pod at a time, and waits until it has restored its state.
programs: {}
#  pages:
#    app: pages:app            # as `moldau streams run` takes it: MODULE:APP, or a SQL file
#    image: registry.example.org/pages:1.4   # Moldau's image with your code; by default the chart's image
#    files: {}                 # or the code itself, by file name. A change restarts the pods.
#    replicas: 2
#    # Further flags, such as --processes=4. --rebuild needs `replicas: 1`, because it waits for the old pods to stop.
#    args: []
#    # The chart sets state.dir and application.server. With moldau.standby, each pod stores the whole state.
#    settings: {moldau.standby: true}
#    # Kubernetes rejects later changes of the size and class: edit the volume claims instead.
#    storage: {size: 10Gi, storageClassName: ""}
#    # With `sasl`: a secret with the keys username and password, of a user made with `moldau user create`. Callers of
#    # the program's HTTP routes then log in too.
#    loginSecretName: ""
#    # For https: a secret with tls.key, tls.crt and ca.crt. The certificate needs the names
#    # NAME-program-KEY.NAMESPACE and *.NAME-programs.NAMESPACE.svc.
#    certificateSecretName: ""
#    secretName: ""            # its keys are variables of the process
#    extraVolumes: []
#    extraVolumeMounts: []
#    resources: {}
# A DaemonSet that sends the logs of all containers to a topic.
logs:
  enabled: false
  topic: container-logs
  # Further settings of the file source, such as parser, multiline.rules, read.from and transforms.
  config: {}
  exclude: []      # such as /var/log/pods/kube-system_*
  # Adds each pod's labels and owner to its lines. The collector gets a token that may list and watch all pods.
  metadata:
    enabled: false
    annotations: []          # names or globs of the annotations to add
    serviceAccountName: ""   # an existing account with these rights; by default the chart creates one
  path: /var/log/pods
  # Where links in `path` lead, such as /var/lib/docker/containers. They are mounted read-only.
  extraHostPaths: []
  # For logs that only their owner may read (CRI-O, Docker). The process still has no capabilities.
  runAsRoot: false
  # With `sasl`: a secret with the keys username and password, of a user made with `moldau user create`.
  loginSecretName: ""
  secretName: ""   # its keys are variables of the process
  nodeSelector: {kubernetes.io/os: linux}
  tolerations:
    - operator: Exists
  priorityClassName: ""
  resources:
    requests: {cpu: 50m, memory: 192Mi}
    limits: {memory: 768Mi}
