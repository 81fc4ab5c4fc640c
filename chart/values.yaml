# Floating VIPs: CIDR blocks and ranges such as 10.1.0.100-10.1.0.110, as a list or separated by commas. They may be IPv4
# or IPv6, and must be unused parts of the nodes' LAN. Without any pool, Services are reached at the node IPs.
pool: []
# Named pools, beside or instead of `pool`. A Service requests one with the annotation dpr/pool.
#   - name: public
#     addresses: [10.1.0.100-10.1.0.110]
#     namespaces: [shop]  # default: all
#     autoAssign: false   # only on request; default: true
pools: []

# DPR serves the Services of type LoadBalancer that have this spec.loadBalancerClass.
loadBalancerClass: dpr
# Also serve Services without a loadBalancerClass. No other load balancer may serve them.
includeUnclassed: false
# Also use Nodes with the label node.kubernetes.io/exclude-from-external-load-balancers.
includeExcludedNodes: false
# Which IP of each Node DPR uses: InternalIP or ExternalIP. An external IP must be on an interface of the node.
nodeAddressType: InternalIP
# Node-IP mode: further ports of the hosts that no Service may use.
reservedPorts: []
# TCP port on 127.0.0.1 of each node for the kubelet's probes.
probePort: 7601
# Which forwarded traffic WireGuard encrypts: none, cross-segment or all. Default: all without a pool, otherwise none.
encryption: ''

# Prometheus endpoint on each node. It has no authentication.
metrics:
  enabled: false
  address: 0.0.0.0
  port: 9600

# Further keys of config.yaml, merged over the generated ones. Example: { log: { level: debug } }
config: {}

image:
  # The name in the image archive. To pull the image, push it to your registry and name the repository here.
  repository: localhost/dpr
  # Default: the chart's appVersion.
  tag: ''
  pullPolicy: IfNotPresent
imagePullSecrets: []

nodeSelector:
  kubernetes.io/os: linux
# DPR must run on every node that has pods of its Services.
tolerations:
  - operator: Exists
# With this class, the kubelet neither evicts nor swaps the daemon, and the OOM killer takes other pods first.
priorityClassName: system-node-critical

# At a memory limit, the kernel kills all processes of the container, including the guard that removes the steering
# filters. A CPU limit delays failure detection. On a saturated node, the daemon gets about its CPU request.
resources:
  requests:
    cpu: 250m
    memory: 200Mi
