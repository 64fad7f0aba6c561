# docs/operate/deploy.md shows how to create the Secrets. The chart creates none, so no key is stored in a release.

image:
  # Required: where you pushed the image of deploy/Containerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Prefix of all names. Defaults to the release name, with "-verge" unless it contains "verge".
# A pod's name is its node id, so releases that form one mesh need different prefixes.
fullnameOverride: ""
clusterDomain: cluster.local

mesh:
  region: default
  # Secret with ca.pem, crl.pem, and POD.pem and POD.key for every pod. A container sees only its own key.
  secretName: verge-mesh
  # Whether that Secret has crl.pem.
  crl: true
  # With an issuer, cert-manager's csi-driver makes and renews each pod's certificate and key, and that
  # Secret needs neither. The issuer must sign under ca.pem.
  certManager:
    issuerName: ""
    issuerKind: Issuer
    issuerGroup: cert-manager.io
  # Members outside this release, as HOST:PORT.
  join: []
  # Nodes that may change users, permissions, rules and bans. Defaults to the first two pods.
  # Use the same list on every member of the mesh.
  issuers: []
  # "enforce" refuses a link to a member without a grant, and its messages beyond that; "count" only counts.
  # The issuers sign the grants of this release's pods. Sign those of other members yourself.
  grants: enforce
  # The same for what roadside units read and claim. The issuers set it for the whole mesh at each start.
  confinement: enforce

clients:
  # Secret with tls.crt and tls.key for the listeners.
  tlsSecretName: verge-tls
  # Secret with `users`, a file written by `verge passwd`. Built-in users work without it.
  usersSecretName: ""
  certificates:
    # Secret with ca.pem and crl.pem of the clients' CA. A certificate's common name is the client's name.
    secretName: ""
    crl: true
    # false also admits clients with a password.
    required: true
  # An ACL file. What neither it nor `verge ctl acl` allows is denied. A change restarts no pod.
  acl: |
    [[rules]]
    permission = "allow"
    action = "all"
    topics = ["clients/${username}/#"]
    subscription = "plain"
  # Further keys of [[listeners]] go beside the port, such as connections_max or proxy_protocol.
  listeners:
    tls: {enabled: true, port: 8883}
    wss: {enabled: false, port: 8084}
    quic: {enabled: false, port: 14567}
  service:
    type: ClusterIP
    annotations: {}
    # For LoadBalancer and NodePort. Local keeps the client's address.
    externalTrafficPolicy: Local
    loadBalancerSourceRanges: []

admin:
  # Secret with one entry per API key, under the key's name, and `operators` if there are any.
  secretName: verge-admin
  # `verge ctl` in a pod uses the first key, and the container `grants` the first of an administrator.
  apiKeys:
    - {name: admin, role: administrator}
  # Accounts, as {name, role}. Their passwords are in `operators`, a file written by `verge passwd`.
  operators: []
  # Secret with tls.crt, tls.key and ca.crt; the certificate must also name localhost.
  # Without it the API listens on the pod's loopback address only, for `kubectl exec` and `kubectl port-forward`.
  tlsSecretName: ""
  # Nodes that may inspect and command these pods over the mesh, besides the issuers and this release's nodes.
  peers: []

# Members outside the cluster, and clients that follow a redirect, need an address for each pod.
external:
  # If set, each pod gets a LoadBalancer Service and advertises POD.DOMAIN, which must resolve to that Service.
  domain: ""
  annotations: {}
  loadBalancerSourceRanges: []

shutdown:
  # Time for Services to stop sending new clients, before the drain starts.
  delaySeconds: 5
  # Time to move clients and sessions to other nodes.
  deadlineSeconds: 60

node:
  replicas: 3
  # Any keys of docs/reference/configuration.md. They override the chart's, and a list replaces the chart's list.
  config:
    node:
      # 0 would take all cores of the host but one, whatever the pod requests.
      shards: 2
  storage:
    size: 20Gi
    className: ""
  # A node refuses new clients before it reaches the memory limit.
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  disruptionBudget:
    enabled: true
    maxUnavailable: 1
  # Time for a restarted node to make its other links after the first. Kubernetes may ignore it in an upgrade.
  minReadySeconds: 15
  # For secret_env, secret_file and other files that the configuration names.
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# Its pods write one lake, and take over from each other. docs/operate/deploy.md says which failures that covers.
cloud:
  enabled: true
  # Defaults to 2. It is 1 for a release that was installed with one pod on its own volume, with
  # storage.perPod, and if lake.dir is on one of `volumes`.
  replicas: null
  # The lake is on the volume below, unless lake.dir is s3://bucket/prefix.
  # It grows until you set lake.retention.
  config: {}
  # One claim, NAME-lake, for the lake and each pod's data directory. `helm uninstall` keeps it.
  # If the lake is elsewhere, each pod gets a claim of this size and class instead.
  storage:
    size: 100Gi
    className: ""
    # ReadWriteOnce keeps the pods on one host. ReadWriteMany spreads them, and needs a class that has it.
    accessMode: ReadWriteOnce
    # A claim with that access mode, in place of NAME-lake. The lake is its directory `lake`.
    existingClaim: ""
    # A claim per pod, as in chart 0.1.0. Helm detects such a release, but `helm template` cannot.
    perPod: false
  # 2Gi for ingestion, and 2Gi for each of two queries. At the limit, the kernel kills the whole container.
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 6Gi}
  disruptionBudget:
    enabled: true
    # Pods that must share a host may all be evicted, whatever this says.
    maxUnavailable: 1
  # As for nodes.
  minReadySeconds: 15
  # For AWS_* variables and the secrets of sinks.
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  # Annotations of its service account, such as a role for S3.
  serviceAccountAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  # Secrets are readable by this group only.
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# The client and mesh ports are open to all, because they authenticate their peers.
networkPolicy:
  enabled: true
  # Who may read /metrics, which needs no credentials.
  metricsFrom:
    - podSelector: {}
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
  # Who may reach the admin API, if it has TLS.
  adminFrom:
    - podSelector: {}

# For the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
