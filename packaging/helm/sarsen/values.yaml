# The names follow MinIO's chart. Any other value is rejected. See docs/deploy/containers.md.

image:
  # Required: there is no published image.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# Of these three values, only `replicas` can change after the installation.
# `distributed` runs `replicas` pods. `standalone` runs one.
mode: distributed
replicas: 4
drivesPerNode: 1
# To lower `replicas`, drain the last pods, then confirm by setting this to the same number.
shrinkTo: 0

# Set either both credentials, or the name of a Secret with the keys rootUser and rootPassword.
rootUser: ""
rootPassword: ""
existingSecret: ""

persistence:
  # `false` loses all data when the pod is deleted. For tests, in standalone mode only.
  enabled: true
  # Empty selects the default class, and "-" volumes without a class.
  storageClass: ""
  accessMode: ReadWriteOnce
  # The size of each drive.
  size: 500Gi
  annotations: {}
  # A claim to use as the drive, in standalone mode with one drive. MinIO's data on it is imported.
  existingClaim: ""
  # Each pod has one more volume for its state directory, which holds the cluster secret.
  state:
    # Defaults to persistence.storageClass.
    storageClass: ""
    size: 1Gi

# TLS for clients. Nodes always use mutual TLS with each other.
tls:
  enabled: false
  certSecret: ""
  # Keys in that Secret. For a Secret of type kubernetes.io/tls, set tls.crt and tls.key.
  publicCrt: public.crt
  privateKey: private.key
# A Secret with the PEM certificates of private CAs, such as those of key servers, OIDC or LDAP.
trustedCertsSecret: ""

# The pods create and update these. Removing an entry deletes nothing.
# Fields: name, policy (none, download, upload or public), versioning, objectlocking, quota, tags
buckets: []
# Fields: name, statements (each with effect, actions, resources and conditions)
policies: []
# Fields: accessKey, policy, enabled, and either secretKey or existingSecret and existingSecretKey
users: []
# As in docs/deploy/setup-file.md.
groups: []
settings: {}

serviceAccount:
  create: true
  # Defaults to the name of the StatefulSet, or to `default` if `create` is false.
  name: ""
  annotations: {}
  # Vault's Kubernetes authentication needs the token.
  automountServiceAccountToken: false

service:
  type: ClusterIP
  port: 9000
  annotations: {}
  # The pods of a replaced primary are not ready. Turn this on until it has become the standby, so
  # that root and the new primary can reach it.
  publishNotReadyAddresses: false
  # Also accepted: clusterIP, nodePort

ingress:
  enabled: false
  ingressClassName: ""
  labels: {}
  annotations: {}
  path: /
  hosts: []
  tls: []

# The same for the web console.
consoleService:
  type: ClusterIP
  port: 9001
  annotations: {}
  # Also accepted: clusterIP, nodePort

consoleIngress:
  enabled: false
  ingressClassName: ""
  labels: {}
  annotations: {}
  path: /
  hosts: []
  tls: []

# The listener for static websites, with its own Service and Ingress.
website:
  enabled: false

websiteService:
  type: ClusterIP
  port: 9002
  annotations: {}

websiteIngress:
  enabled: false
  ingressClassName: ""
  labels: {}
  annotations: {}
  path: /
  hosts: []
  tls: []

# Further variables of the server, as NAME: VALUE.
environment: {}
extraVolumes: []
extraVolumeMounts: []

resources:
  requests:
    # Without a CPU request, other pods can starve a node until its heartbeats time out.
    cpu: 250m
    memory: 1Gi

securityContext:
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch

# Applies to distributed mode only.
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# If empty, the pods prefer separate hosts.
affinity: {}
topologySpreadConstraints: []
