# Enable the parts that you need. docs/operate/kubernetes.md has an example of each.
#
# Each part has `config`, which takes the settings of docs/reference/configuration.md and overrides those
# that the chart sets. `envSecret` names a Secret whose keys become environment variables.

# Required: an image built from the Containerfile, such as registry.example.net/intertie:0.8.
image: ""
imagePullSecrets: []
# For pilots and agents, such as `nvidia` if that runtime is not the nodes' default.
runtimeClassName: ""
# The DNS domain of the cluster.
clusterDomain: cluster.local

federation:
  enabled: false
  replicas: 2
  # The name or address at which regions and users reach the Service.
  host: ""
  # The next three must match `intertie server federation init`.
  trustDomain: intertie.example
  jurisdiction: ""
  currency: ""
  # A Secret with `keys.tar`: the directories ca/ and keys/ from `intertie server federation init`.
  keysSecret: ""
  # A Secret with INTERTIE_FEDERATION_STORE (the URL of PostgreSQL) and the AWS_* variables for S3.
  envSecret: ""
  # The bucket, such as s3://intertie-blobs.
  blobs: ""
  # Where the logs of closed billing periods go, such as s3://intertie-archive (docs/billing/retention.md).
  archive: ""
  etcd:
    endpoints: []
    # A Secret with ca.crt, tls.crt and tls.key, as cert-manager writes them.
    tlsSecret: ""
  # The web console (docs/start/console.md). For single sign-on, also set `config.oidc`.
  console:
    enabled: false
    # The address that browsers use, such as https://console.example.net.
    url: ""
    # A Secret with tls.crt and tls.key for that address. A renewal needs no restart.
    tlsSecret: ""
    # Fields of the Service's spec. The default type is LoadBalancer, or ClusterIP with an Ingress.
    service: {}
    ingress:
      enabled: false
      className: ""
      # The controller must use HTTPS towards the Service, and preserve the Host header.
      annotations:
        nginx.ingress.kubernetes.io/backend-protocol: HTTPS
    # The proxy that sends connections to the leader.
    proxyReplicas: 2
    proxyResources:
      requests: {cpu: 10m, memory: 64Mi}
  config: {}
  # Fields of the Service's spec.
  service:
    type: LoadBalancer
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

region:
  enabled: false
  # The first start uses the next six values to join. Later changes of them have no effect.
  # host:port of the federation's join port.
  endpoint: ""
  # A Secret with `token`: a join token for a region.
  tokenSecret: ""
  jurisdiction: ""
  # The name or address at which hosts outside the cluster reach the Service. It opens the gateway.
  host: ""
  # The lending policy (docs/operate/run-a-region.md), such as {share: 0.5}.
  lending: {}
  # The tariff (docs/billing/tariffs.md), or `free`.
  tariff: ""
  # With `host`, the Service has the UDP port 7173, and a new region starts a beacon there.
  # Set false if your load balancer cannot mix TCP and UDP.
  beacon: true
  storage:
    size: 100Gi
    className: ""
  envSecret: ""
  config: {}
  service:
    type: ClusterIP
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

# The region starts pilots as Jobs when tasks wait, and stops them when they are idle.
pilots:
  enabled: false
  # An existing namespace. Default: that of the release.
  namespace: ""
  # The value of the chart's PriorityClass. Pods of a higher priority preempt pilots.
  # The cluster autoscaler adds no nodes for pods below -10.
  priority: -5
  # Advertise only the pilots that fit on today's nodes. Set false if an autoscaler adds nodes.
  readNodes: true
  # The settings of a provider (docs/operate/existing-clusters.md). `cpu` and `memory` are required. So is either
  # `privileged: true`, or your consent to tasks without a sandbox and with the pod's network:
  # `environment: {INTERTIE_AGENT_SANDBOX__MODE: auto}`.
  config: {}

# A permanent, privileged agent on each selected node. Kubernetes does not see what its tasks use,
# so select nodes that run nothing else.
agents:
  enabled: false
  # host:port of the region's join port. Default: the region of this release.
  endpoint: ""
  # A Secret with `token`: a join token for nodes.
  tokenSecret: ""
  hostPath: /var/lib/intertie-agent
  envSecret: ""
  config: {}
  resources: {}
  nodeSelector:
    intertie.io/agent: "true"
  tolerations: []
