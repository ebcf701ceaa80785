# docs/getting-started/helm.md explains how to use these values.

# 1, 3, 5 or 7. Change it only with `helm upgrade`, which also removes members.
replicas: 3

image:
  repository: localhost/quorate/etcd
  # Empty means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterDomain: cluster.local

# Further flags of etcd, without dashes. Quote large numbers.
flags:
  quota-backend-bytes: "8589934592"
  auto-compaction-retention: 8h

storage:
  size: 20Gi
  # Empty means the default class.
  className: ""

resources:
  requests: {cpu: 100m, memory: 512Mi}

tls:
  # generated or cert-manager. Peers always use mTLS, with a CA of their own.
  provider: generated
  # If false, clients use plaintext and need no certificate.
  clients: true
  # Further names in the certificate that clients see.
  extraHosts: []
  # Of the certificates other than the CAs, which last 10 years.
  validityDays: 1825

# Each client gets the secret RELEASE-client-NAME. Its prefix and permission apply only with rbac.enabled.
clients:
  - name: app
    prefix: ""
    permission: readwrite

rbac:
  # At each installation and upgrade, create root and the clients as users, and enable authentication.
  enabled: false

backup:
  # A URL for --backup-to, such as s3://backups/prod. Empty disables the backup.
  url: ""
  keep: 7d
  # Public age keys.
  recipients: []
  # An existing secret whose keys become variables, such as AWS_ACCESS_KEY_ID. A restore uses it too.
  credentialsSecret: ""

# Only at installation.
restore:
  # The URL of a backup, or with `claim` the path of a snapshot file in that volume.
  from: ""
  claim: ""
  # Further flags of `etcdutl snapshot restore`, such as to-time.
  flags: {}
  # An existing secret whose key `identity` decrypts the backup.
  identitySecret: ""

placement:
  # If false, members share a node when there are too few.
  oneMemberPerNode: true
  # If true, a member waits rather than unbalance the zones.
  requireEvenZones: false
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# An existing service account, as for a cloud's workload identity. The members do not call the Kubernetes API.
serviceAccountName: ""
podLabels: {}
podAnnotations: {}

# On OpenShift, set the three IDs to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65534
  runAsGroup: 65534
  fsGroup: 65534
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# A member serves /livez only after it has read its database. This is enough for 8 GiB at 10 MB/s.
startupSeconds: 900

monitoring:
  serviceMonitor: false
  # The alerts cover every cluster that Prometheus scrapes, so enable them in one release only.
  prometheusRule: false
  # A ConfigMap for Grafana's sidecar.
  dashboard: false
  # For all three.
  labels: {}
