# `callboard help kubernetes` explains these values.

image:
  # Build your own with deploy/Dockerfile, and push it to a registry that your cluster can read.
  repository: callboard
  # Empty: the version of the chart.
  tag: ""
  # As sha256:... It pins the image of all pods and sidecars, whatever the tag is.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets. Each namespace with apps needs them, too.
  pullSecrets: []

# Names begin with RELEASE-callboard. The first value replaces "callboard" there, and the second one all of it.
# Do not change them later: other names mean other volumes and tokens, and so an empty cluster.
nameOverride: ""
fullnameOverride: ""

# For all pods of the chart; securityContext also for sidecars. Each part below has the same values: there a key of a map
# replaces that key, and a list replaces the list. null removes a key.
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
  seccompProfile: { type: RuntimeDefault }
podSecurityContext: { fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch }
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# The name of a Secret of yours, in this namespace and in each namespace with apps. Only the one in this namespace may have
# the join token: see "Tokens". Empty: the provisioner generates the tokens inside the cluster.
existingSecret: ""

storage:
  nodes: 3
  # These two count when the cluster is made. The partitions then double as it grows, and `callboard replicas` changes the copies.
  partitions: 1
  copies: 3
  # The namespace whose apps and actors the routes of the ingress mean. Empty: the namespace of the release.
  namespace: ""
  # To change it later, see "Grow the volumes" in `callboard help kubernetes`.
  size: 10Gi
  # Empty: the default class.
  storageClass: ""
  # true: no two storage nodes share a machine. false: they avoid it if they can.
  onePerMachine: true
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []
  affinity: {}
  securityContext: {}
  podSecurityContext: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  # For example the role by which a cloud gives access to the bucket.
  serviceAccountAnnotations: {}
  extraArgs: []
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The cluster API (3500) and the console (9640) of the storage nodes.
clusterApi:
  # A Secret with tls.crt and tls.key: both ports speak TLS.
  tlsSecret: ""
  # Who may reach them: peers as in a NetworkPolicy. This needs tlsSecret. Empty: they stay on loopback.
  from: []

zones:
  # Spreads the storage nodes over zones, and the copies of each partition, too. Each machine needs the label
  # topology.kubernetes.io/zone. The storage nodes get the right to read Node objects.
  enabled: false

# Callboard's own ingress, on gateways that hold no data.
ingress:
  enabled: false
  replicas: 2
  # As --ingress-route, for example /shop=app:shop or /carts=actor:Cart.
  routes: []
  # The networks of your ingress controller or load balancer.
  trustedProxies: []
  serviceType: ClusterIP
  serviceAnnotations: {}
  # With a host, the chart also makes an Ingress object that leads to the service.
  host: ""
  className: ""
  tlsSecret: ""
  annotations: {}
  resources:
    requests: { cpu: 250m, memory: 128Mi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []
  affinity: {}
  securityContext: {}
  podSecurityContext: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  extraArgs: []
  # For the variables and files that the environment file names as secrets.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

backup:
  # For example s3://bucket/callboard. Empty: no backup.
  url: ""
  every: 24h
  keep: 168h
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # A Secret with the encryption key under the name `key`. Required, unless withoutSecrets is true.
  keySecret: ""
  # Back up without a key, and so without accounts, tokens, products and apps.
  withoutSecrets: false

injector:
  enabled: true
  replicas: 2
  # Pods of these namespaces get a sidecar, and may enrol. Required. Leave out that of the release: pods there can get the join token.
  namespaces: []
  # An Issuer of cert-manager, as {name: ..., kind: ...}. Empty: the provisioner generates a certificate.
  issuerRef: {}
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 256Mi }
  nodeSelector: {}
  tolerations: []
  affinity: {}
  securityContext: {}
  podSecurityContext: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}

# Generates the tokens and the injector's certificate. It does not run if existingSecret and injector.issuerRef provide them.
provisioner:
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 256Mi }
  nodeSelector: {}
  tolerations: []
  affinity: {}
  securityContext: {}
  podSecurityContext: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}

sidecar:
  # The sidecar asks for DAPR_API_TOKEN, and the containers of the app get it. Dapr's SDKs send it.
  apiToken: true
  # The built-in store and broker replace the servers that Components name, and begin empty. Otherwise such a Component
  # fails its calls until its data is imported.
  builtIn: false
  resources:
    requests: { cpu: 50m, memory: 64Mi }
  securityContext: {}
  extraArgs: []

networkPolicy:
  enabled: true
  # Who may read the metrics of the storage nodes and of the ingress: peers as in a NetworkPolicy. The default is every pod.
  metricsFrom:
    - namespaceSelector: {}

monitoring:
  # PodMonitors and a PrometheusRule. auto: if the cluster has the Prometheus Operator.
  enabled: auto
  # The labels by which your Prometheus selects them.
  labels: {}
  interval: 30s
