# The number of members. Three survive the loss of one, five the loss of two.
replicas: 3

# No image is published: build one, and load or push it as docs/operating/helm.md says.
image:
  repository: miniraft
  tag: ""  # in quotes; empty: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of the StatefulSet and of the Service for clients. Empty: the release's name, or RELEASE-miniraft in a
# dependency. No upgrade can change it.
fullnameOverride: ""
clusterDomain: cluster.local

# Each member's volume. Kubernetes lets no upgrade change these.
persistence:
  size: 8Gi
  storageClass: ""  # empty: global.storageClass, global.defaultStorageClass, or the cluster's default

# How much history is kept, such as 30m or 24h; a number means hours, and 0 keeps all of it.
autoCompactionRetention: 1h
# Further flags of the members, such as --quota-backend-bytes=4294967296.
extraArgs: []
# Further variables of the members, each with a name and a value or valueFrom.
extraEnv: []

# The Service for clients
service:
  type: ClusterIP  # or NodePort, LoadBalancer
  port: 2379
  nodePort: 0  # 0: any
  loadBalancerSourceRanges: []
  annotations: {}
  # The other Service, in which each pod has its host name. Empty: NAME-members. No upgrade can change it.
  headlessName: ""

# Lets only members reach the peer port, and only `clients` the client port. Needs a network plugin that enforces it.
networkPolicy:
  enabled: false
  clients: []  # as in a policy's `from`, such as [{podSelector: {matchLabels: {app: shop}}}]; empty: this namespace

tls:
  # Without Secrets or an issuer, the chart generates a CA and certificates, and keeps them.
  # Your own Secrets, each with tls.crt, tls.key and ca.crt; docs/operating/helm.md lists the names that they must have.
  memberSecret: ""
  clientSecret: ""
  # Or an issuer of cert-manager that fills in ca.crt, such as {name: my-ca, kind: ClusterIssuer}.
  issuerRef: {}
  # Further host names in the members' certificate, for clients outside the cluster.
  extraHosts: []
  # Lets clients log in with a password and no certificate. Needs auth.rootPasswordSecret.
  optionalClientCertificate: false
  # Also serves clients without TLS, on the same port. Their passwords and values are not encrypted.
  plaintextClients: false

auth:
  # A Secret with root's password. The members set it, and turn authentication on before they serve clients.
  rootPasswordSecret: ""
  rootPasswordKey: password

# Backups are made if `claim` or `s3.url` is set.
backup:
  claim: ""  # an existing PersistentVolumeClaim
  s3:
    url: ""  # s3://bucket/prefix
    secret: ""  # a Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, if needed, AWS_ENDPOINT_URL
    caSecret: ""  # a Secret with ca.crt, if a private CA has signed the server's certificate
  schedule: "0 * * * *"
  keep: "24"  # the newest 24; or 30d, or 7,30d

# Starts a new release from the newest intact backup in `claim` or `s3.url`. This happens once, before its first pod starts.
restore:
  claim: ""  # an existing PersistentVolumeClaim
  s3:
    url: ""  # s3://bucket/prefix, or a file's URL
    secret: ""  # these two are as for backups; empty: those of the backups, if the bucket is the same
    caSecret: ""
  file: ""  # another snapshot than the newest: its path in that place

# Needs the Prometheus operator.
serviceMonitor:
  enabled: false
  labels: {}
  # These follow the chart's own rule, which puts "etcd" into the job's name for etcd's alerts and dashboard.
  relabelings: []

# The web UI that shows the cluster. It acts as root, and needs `kubectl port-forward` and the secret in its link.
view:
  enabled: false

# Of the members. A memory limit also lowers their bounds on request and response memory.
resources:
  requests:
    cpu: 100m
    memory: 256Mi  # enough for 100,000 revisions: see "Sizing memory" in docs/reference/limits.md
podLabels: {}
podAnnotations: {}
priorityClassName: ""
# soft: members prefer different nodes. hard: they require them, so a pod stays Pending while no node is free.
podAntiAffinityPreset: soft
affinity: {}  # replaces the preference of `soft`; the requirement of `hard` is added to it
# How long a member whose pod is deleted may wait while the majority needs it: a week. At least 60.
terminationGracePeriodSeconds: 604800

# Of the jobs for backups, the restore and the password, and of the web UI
jobs:
  resources: {}  # empty: small requests, and the members' limits, but at least 256Mi
  podLabels: {}
  podAnnotations: {}
  serviceAccountName: ""  # an existing one, such as with a cloud's role for S3

# Of all pods
nodeSelector: {}
tolerations: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# What to set on some platforms. Only the first was tested.
#
# A ResourceQuota on limits: set resources.limits, and leave room in the quota for two jobs beside the members.
#
# An IAM role for S3: set jobs.serviceAccountName to an account that has the role.
#
# Karpenter with a terminationGracePeriod: set terminationGracePeriodSeconds to less than that period. Otherwise Karpenter
# deletes a pod at once instead of evicting it, and only the member's own wait protects quorum.
#
# OpenShift: set global.compatibility.openshift.adaptSecurityContext=auto, which lets OpenShift choose the user and group IDs.
#
# A service mesh: keep the sidecar out of the members and the jobs. With Istio, put sidecar.istio.io/inject: "false" into
# podLabels and jobs.podLabels. Members check a peer's source address, which a proxy hides, and a sidecar may keep a job from
# completing.
#
# Draining a node: give kubectl drain the flag --delete-emptydir-data, which deletes no keys, because a member's data is in
# its PVC. The chart's disruption budget allows one missing member, so a second drain waits until the first member is ready.
# A member whose volume is local stays Pending until you uncordon its node.
