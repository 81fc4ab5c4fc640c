/**
 * Every condition that DPR reports, by its stable code, after the model of Tailscale's `health.Warnable`.
 * docs/reference/conditions.md is generated from this table. This module also runs in the browser.
 *
 * A remedy must be safe even if DPR's view is incomplete: a node that DPR cannot see may still run and serve clients.
 */

/** Stands for any claim that depends on a node that cannot be asked. */
export const UNKNOWN = 'unknown from here'

export const SUBJECT_KINDS = ['node', 'address', 'service', 'cluster'] as const
export type SubjectKind = (typeof SUBJECT_KINDS)[number]
export type NamedKind = Exclude<SubjectKind, 'cluster'>

/** Least severe first. `info` raises no alarm, and is not listed in `warnings`. */
export const SEVERITIES = ['info', 'warning', 'critical'] as const
export type ConditionSeverity = (typeof SEVERITIES)[number]

/** Values of the label `about` of the metric `dpr_warnings`. */
export const WARNING_CATEGORIES = [
  'host',
  'drain',
  'primaries',
  'cluster',
  'paths',
  'ejections',
  'differences',
] as const

export interface ConditionType {
  about: SubjectKind
  severity: ConditionSeverity
  meaning: string
  /** Commands are in backticks. */
  remedy: string
  /** How long the condition must last before it is reported. */
  delayMs: number
  /** Planned work causes the condition, so it is `info` until it has lasted this long. */
  plannedMs?: number
  /** The condition is about a server, so it is `info` while the node or the service is drained. */
  isNormalInDrain?: true
  /**
   * The codes of the causes that are shown instead of this condition, each with what both must have in common.
   * `['node', 'service']` needs a cause for each of this condition's services on each of its nodes. `[]` accepts any.
   */
  explainedBy?: Readonly<Record<string, readonly NamedKind[]>>
  /** Label of a critical address or service in the headline: `no owner: 10.1.0.101`. The default is the code. */
  headline?: string
  /** `none` keeps the condition out of `warnings`. */
  category: (typeof WARNING_CATEGORIES)[number] | 'none'
  /** The text includes the advice, so the remedy is not appended. */
  textAdvises?: true
  /** Another event type also reports the condition, so the timeline omits it. */
  hasEvent?: true
  /** The node cannot log this derived condition about itself. */
  isLoggedByPeers?: true
  /** A check of `dpr doctor` already reports the condition. */
  hasDoctorCheck?: true
}

function withSeverity(severity: ConditionSeverity) {
  return (about: SubjectKind, meaning: string, remedy: string, more?: Partial<ConditionType>): ConditionType => ({
    about,
    severity,
    meaning,
    remedy,
    delayMs: 0,
    category: 'host',
    ...more,
  })
}
const info = withSeverity('info')
const warning = withSeverity('warning')
const critical = withSeverity('critical')

/** Time to apply a change to one node after the other, and time for a drain or a rolling upgrade. */
const ROLLOUT_MS = 5 * 60_000
const MAINTENANCE_MS = 60 * 60_000

const SERVICE_CAUSES = {
  'service-down': ['service'],
  'server-refusing': ['node', 'service'],
  'node-unhealthy': ['node', 'service'],
  'node-partly-unhealthy': ['node', 'service'],
} as const

/** Conditions that a daemon raises and reports to its peers. */
export const RAISED_CONDITIONS = {
  // Evidence from the clients' path
  'address-failing': critical(
    'address',
    'An address answers no probe, and its entry node serves no client there',
    "check that node's public interface, its switch port and the firewalls in front of it",
    {
      headline: 'not answering',
      explainedBy: {
        'service-blocked': ['address'],
        'address-unannounced': ['address'],
        'node-dead': ['node'],
        'daemon-down': ['node'],
      },
    },
  ),
  'address-unreached': warning(
    'address',
    'Like `address-failing`, but whether an unreachable node has taken the address is unknown from here',
    "an unreachable node may serve it, so test it from outside; if that fails, check the owner's public interface and firewalls",
    { headline: 'not answering', explainedBy: { 'address-failing': ['address'] } },
  ),
  'address-silent': warning(
    'address',
    'An address had traffic, and has had none since it moved',
    'test the address from outside, and check where the router or provider sends it',
    {
      headline: 'no traffic',
      explainedBy: {
        'address-failing': ['address'],
        'floating-ip-not-received': ['address'],
        'announcing-passive': ['node'],
      },
    },
  ),
  'router-unreachable': warning(
    'node',
    "The node's router, or every other host on its segment, has stopped answering",
    "check the router, and that node's public interface and switch port",
    { explainedBy: { 'address-failing': ['node'] } },
  ),
  'vip-route-missing': warning(
    'node',
    "The node has no working interface or route to a VIP's subnet",
    'connect that node to the subnet, or add a route to it',
  ),
  'service-filtered': critical(
    'service',
    'A port no longer answers probes or clients, although its address does',
    'check the firewall of the entry node, and those in front of it',
    {
      headline: 'not answering',
      explainedBy: { ...SERVICE_CAUSES, 'service-blocked': ['service'], 'service-unreachable': ['service'] },
    },
  ),
  'service-blocked': critical(
    'service',
    "No handshake completes, and the backend node's firewall admits none of the service's clients",
    "if these clients should have access, allow their addresses in that firewall; the server sees the clients' addresses, not those of the nodes",
    { headline: 'not answering', explainedBy: SERVICE_CAUSES },
  ),
  'service-not-listening': critical(
    'service',
    'The health check passes, but no server listens where the connections arrive',
    "make the server listen on the VIP too, or set `targetPort` to the server's port at the node IP",
    { headline: 'not answering', explainedBy: SERVICE_CAUSES },
  ),
  'service-unreachable': critical(
    'service',
    'Clients keep retransmitting their SYNs, and no handshake completes',
    "check that node's server, its routes to the clients, and whether the network filters source addresses",
    { headline: 'not answering', explainedBy: { ...SERVICE_CAUSES, 'address-failing': ['address'] } },
  ),
  'service-unanswered': critical(
    'service',
    'A UDP server that answered nearly all requests now answers none',
    'check the server on that node, and give the service a `check`, such as `{ type: dns }`, so that its clients go to other nodes',
    { headline: 'not answering', explainedBy: SERVICE_CAUSES },
  ),

  // VIPs and floating IPs
  'address-rejected': warning(
    'cluster',
    'A configured VIP is not allowed or exceeds a limit',
    'correct `published` or `publishedRanges`',
    { category: 'cluster' },
  ),
  'address-duplicated': warning(
    'address',
    'A VIP is configured on several nodes',
    'configure the VIP on only one node',
    { textAdvises: true, category: 'cluster' },
  ),
  'address-conflict': warning(
    'address',
    'Another host uses a VIP that this node announces',
    'find the host by its MAC address, and check which host should have the address',
    { hasEvent: true },
  ),
  'address-withheld': warning(
    'address',
    'A VIP is not announced because another host answers ARP for it',
    'find the host by its MAC address, and check which host should have the address',
    { hasEvent: true },
  ),
  'address-unclaimable': warning(
    'address',
    'Another node claims a VIP with the maximum epoch',
    'run `dpr events --cluster` to find that node, and check whether it is compromised',
  ),
  'address-limit': warning('node', 'The node owns the maximum number of VIPs', 'add a node, or use fewer VIPs'),
  'backends-unreachable': warning(
    'node',
    'A node has no path to any backend node of a service',
    'run `dpr doctor --cluster`',
  ),
  'claim-ignored': warning(
    'node',
    'A node claims VIPs but does not answer ARP for them',
    'run `dpr doctor` on the claiming node',
    { hasEvent: true },
  ),
  'announce-hook-failed': warning('address', 'The announce hook fails', 'repair the hook, and run `dpr node reload`', {
    textAdvises: true,
  }),
  'notify-hook-failed': warning('node', 'A notification hook fails', 'repair the hook, and run `dpr node reload`'),
  'majority-too-few': warning(
    'cluster',
    'Too few nodes have `hooks.failover: majority`',
    'set it on at least three nodes',
    { plannedMs: ROLLOUT_MS },
  ),
  'majority-lost': warning(
    'node',
    'The node reaches no majority, and takes over no VIPs',
    'repair the network or start the missing nodes; forget only nodes that are switched off for good',
    { textAdvises: true },
  ),
  'announcing-suspended': warning(
    'node',
    'The node may be isolated, and announces no VIPs',
    'check the links of the node',
    { hasEvent: true },
  ),
  'announcing-passive': warning(
    'node',
    'No peer or router responds, so the node sends no gratuitous ARP',
    'check the links of the node',
  ),
  'ndp-groups-failed': warning(
    'node',
    'The node cannot join the NDP multicast groups of its VIPs',
    'check the file descriptor limit and `net.core.optmem_max`',
    { textAdvises: true, hasEvent: true },
  ),
  'anycast-unannounced': warning(
    'node',
    'No routing daemon announces the anycast addresses',
    'start the routing daemon',
    { textAdvises: true, hasDoctorCheck: true },
  ),
  'anycast-shared': warning(
    'address',
    'Another cluster seems to announce an anycast address',
    'check the reported host before you change `anycast`',
    { textAdvises: true },
  ),
  'provider-unusable': warning(
    'node',
    'The node cannot use the API that moves floating IPs',
    "check the credentials and the provider's status",
    { textAdvises: true, hasDoctorCheck: true },
  ),
  'floating-ip-failed': warning(
    'address',
    'A floating IP cannot be read or moved',
    'check the address at the provider',
    { textAdvises: true },
  ),
  'floating-ip-not-received': warning(
    'address',
    'A floating IP is assigned to the node, but its packets do not arrive',
    'check the anchor and the assignment at the provider',
    { textAdvises: true },
  ),
  'floating-ip-unlisted': warning('address', 'A floating IP is not configured on every node', 'list it on every node', {
    textAdvises: true,
  }),

  // DNS failover
  'dns-update-failed': warning('node', 'A DNS update failed', 'check the credentials, the DNS provider or the hook', {
    textAdvises: true,
    hasEvent: true,
  }),
  'dns-awaits-peer': warning(
    'node',
    'DNS failover waits for the first peer',
    'start the other nodes, or check `gossip.seeds`',
    { plannedMs: ROLLOUT_MS },
  ),
  'dns-address-unreachable': warning(
    'cluster',
    'A node IP is offline, or peers do not reach it',
    'check the address, routes and firewall of the node',
    // The first peer needs a moment to verify an address that has waited for it.
    { textAdvises: true, delayMs: 3_000 },
  ),
  'dns-address-private': warning(
    'cluster',
    'Only a private address of a node is known',
    'set `reachedAt` or `privateAddress`',
    { textAdvises: true },
  ),
  'dns-record-edited': warning(
    'cluster',
    'DPR reverted a manual change of a DNS record',
    'drain a node to remove its address',
    { textAdvises: true, hasEvent: true },
  ),
  'dns-record-disputed': warning(
    'cluster',
    'Another writer restored an address that this node cannot reach',
    'check the network between the nodes',
    { textAdvises: true },
  ),

  // Services
  'split-brain': critical(
    'service',
    'Several nodes pass the check of a single-primary service',
    'find out which server has the current data before you demote the others, or correct the check',
    { textAdvises: true, hasEvent: true, category: 'primaries' },
  ),
  'sessions-on-standby': warning(
    'service',
    'A node that has lost its role in a service still has sessions',
    'reconnect these clients, or set `onMarkedDown: shutdown-sessions` on all nodes',
  ),
  'server-refusing': critical(
    'node',
    'A backend server on the node cannot accept connections',
    'run `dpr doctor` on that node',
    { isNormalInDrain: true, textAdvises: true, hasEvent: true, hasDoctorCheck: true },
  ),
  'container-unhealthy': warning(
    'node',
    "A service's container does not pass its HEALTHCHECK, or still runs after its stop timeout",
    'run `docker inspect` on that node',
    { isNormalInDrain: true, textAdvises: true, hasEvent: true, hasDoctorCheck: true },
  ),
  'container-unmatched': warning(
    'node',
    "No running container on the node has the labels in a service's `containers`",
    'start the container, or correct the labels',
    { isNormalInDrain: true, textAdvises: true, hasDoctorCheck: true },
  ),
  'docker-unavailable': warning(
    'node',
    'The daemon cannot read Docker, Podman or a selected container, so `containers` has no effect',
    "check that the engine responds, and that `docker.socket` is its socket and is writable for the daemon; for a rootless engine, add the socket's group to the unit's `SupplementaryGroups`",
  ),
  'response-changed': warning(
    'node',
    'A web server no longer gives its normal response',
    'repair the application, or run `dpr health accept` if the change is intended',
    { isNormalInDrain: true, textAdvises: true },
  ),
  'check-unverified': warning(
    'node',
    'A `web` check has only seen the response of a proxy without a route, such as 404',
    "set the check's `host` and `path` to a page of the application, or start the application",
    { textAdvises: true },
  ),
  'servers-omitted': warning(
    'node',
    'More backend servers refuse connections than the status lists',
    'run `dpr doctor` on that node',
    { isNormalInDrain: true, textAdvises: true, hasEvent: true, hasDoctorCheck: true },
  ),
  'node-ejected': critical(
    'node',
    'Connections that are redirected to a node fail',
    'check the firewall, routes and server of that node',
    { textAdvises: true, hasEvent: true, category: 'ejections' },
  ),
  'service-without-nodes': warning(
    'cluster',
    'No known node runs a service',
    'start its nodes, or correct `nodes` or the labels',
    { textAdvises: true, category: 'cluster', explainedBy: { 'service-down': ['service'] } },
  ),
  'selector-mismatch': warning(
    'cluster',
    'A selector matches no known node, or `nodes` and `backups` overlap',
    'compare the selectors with the names and labels of all nodes, including stopped ones',
    { plannedMs: ROLLOUT_MS, category: 'cluster' },
  ),
  'services-punted': warning(
    'node',
    'The eBPF datapath has no space for some ports',
    'use fewer ports, VIPs or distinct sets of nodes',
    { textAdvises: true, category: 'cluster' },
  ),
  'server-on-node-ip': warning(
    'service',
    "A server listens on the node IP, but on none of its service's VIPs",
    "set `targetPort` to the server's port, or bind the server to all addresses",
    { textAdvises: true, hasDoctorCheck: true },
  ),
  'udp-replies-unchanged': warning(
    'service',
    'DPR cannot set the source of UDP replies, which a server on a wildcard address needs unless it uses `IP_PKTINFO`',
    "bind the server to each VIP, or enable an option such as Unbound's `interface-automatic`; the daemon's log has the error of nft",
    { delayMs: 10_000 },
  ),
  'firewall-rule-hidden': critical(
    'service',
    'A firewall rule names an address or port that `targetPort` or an anchor hides, and DPR cannot keep its effect or cannot read the rules',
    "make the rule match the server's address and port too",
    { headline: 'firewall rule without effect' },
  ),
  'certificate-expiring': warning(
    'node',
    "A local server's TLS certificate, or that of its issuer, expires soon",
    'renew the certificate and reload the server',
  ),
  'certificate-expired': warning(
    'node',
    "A local server's TLS certificate, or one in its chain, has expired or is not yet valid",
    "renew the certificate and its chain and reload the server, or correct the host's clock",
  ),
  'ephemeral-ports-overlap': warning(
    'node',
    'A port range overlaps the ephemeral ports of the host',
    'reserve the range in `net.ipv4.ip_local_reserved_ports`',
    { textAdvises: true, hasDoctorCheck: true },
  ),
  'load-source-failed': warning(
    'node',
    'The load source gives no value, so flows are counted',
    'check `load` in the configuration',
    { hasEvent: true },
  ),
  'drain-active': warning(
    'node',
    'The node reports its own drain',
    'run `dpr node undrain` when the maintenance is over',
    {
      plannedMs: MAINTENANCE_MS,
      textAdvises: true,
      hasEvent: true,
      category: 'drain',
      explainedBy: { 'node-draining': ['node'] },
    },
  ),
  'drain-last-resort': warning(
    'node',
    'A drained node gets new connections, because no undrained node is healthy',
    'repair or undrain another node of the service',
    { category: 'drain' },
  ),
  'deploy-failed': warning(
    'node',
    'The last deploy failed, and blocks other deploys',
    'repair the node with `dpr node deploy`',
    { textAdvises: true },
  ),
  'deploy-drain-failed': warning('node', 'A deploy cannot change the drain state', 'check the state directory'),
  'bans-suspended': warning('cluster', 'A ban covers a node, and is not enforced', 'replace it with a narrower ban', {
    textAdvises: true,
  }),

  // Paths between nodes
  'path-down': warning('node', 'No forwarding path to a live peer works', 'run `dpr doctor --cluster`', {
    textAdvises: true,
    hasEvent: true,
    category: 'paths',
  }),
  'path-filtered': info(
    'node',
    "The network drops frames with a client's source address, so the node uses tunnels within its L2 segment",
    'to avoid the tunnel overhead, turn off anti-spoofing on its switch port',
  ),
  'path-unencrypted': warning(
    'node',
    'A peer is not used, because only one of the two nodes encrypts',
    'give every node the same version and `encryption`, and a working WireGuard',
    {
      category: 'paths',
    },
  ),
  'encryption-pending': warning(
    'node',
    'An upgraded cluster does not encrypt yet',
    'make WireGuard work between all nodes, or set `encryption: none`',
    {
      textAdvises: true,
      category: 'paths',
    },
  ),
  'path-needs-ipv6': warning(
    'node',
    'No tunnel to or from an IPv6-only node is possible',
    'set `nodeAddressIpv6` and `encryption: all`',
    { textAdvises: true, category: 'cluster' },
  ),
  'path-mtu-small': warning('node', 'A tunnel MTU is too small for IPv6', 'raise the MTU between the nodes', {
    category: 'cluster',
  }),
  'ipv6-route-missing': warning(
    'cluster',
    'Some nodes have no route to IPv6 clients',
    'check their IPv6 default routes',
    { category: 'cluster' },
  ),
  'wireguard-failed': warning('node', 'The WireGuard device does not work', 'run `dpr doctor` on that node', {
    hasEvent: true,
  }),
  'wireguard-no-handshake': warning(
    'node',
    'A peer completes no WireGuard handshake',
    'check the UDP port and the clocks',
    { textAdvises: true },
  ),
  'node-behind-nat': warning(
    'node',
    'Peers reach a node at another address than it advertises',
    'set `reachedAt` if the node is behind 1:1 NAT',
    { textAdvises: true, category: 'cluster' },
  ),
  'public-ip-unusable': warning(
    'node',
    'The node cannot use the public IP that its peers report',
    'check `reachedAt`, `tunnels` and `encryption`',
    { textAdvises: true },
  ),

  // Membership and configuration
  'duplicate-node-id': warning(
    'node',
    'Two nodes have the same node id',
    'check whether the state directory was copied',
    { textAdvises: true, hasEvent: true },
  ),
  'duplicate-node-name': warning('cluster', 'Several nodes have the same name', 'give each node its own `name`', {
    category: 'cluster',
  }),
  'member-limit': warning(
    'cluster',
    'The datapath has no space for some nodes',
    'check `dpr peers` for unexpected nodes',
    { category: 'cluster' },
  ),
  'seed-unresolved': warning('node', 'The name of a seed cannot be resolved', 'check `gossip.seeds`', {
    textAdvises: true,
  }),
  'seeds-unreachable': warning(
    'node',
    'The node has seeds, but has not met a peer',
    'start the other nodes, or check `gossip.seeds`, `gossip.allow` and the gossip port',
    { delayMs: 5_000, explainedBy: { 'seed-unresolved': ['node'] } },
  ),
  'key-rotation-unfinished': warning(
    'cluster',
    'A rotation of the cluster key is unfinished, so the old key is still accepted',
    'run `dpr config rotate-cluster-key` again when all nodes are up',
    { plannedMs: ROLLOUT_MS },
  ),
  'cluster-key-retired': warning(
    'node',
    'The key file has a key that a rotation has retired. The daemon ignores that key, and refuses reloads',
    'copy the current key from a peer and reload, or run `dpr config rotate-cluster-key`',
  ),
  'hash-key-differs': warning(
    'cluster',
    'Nodes may map a client to different nodes, because their hash keys differ',
    'restart the daemon on one of the nodes',
  ),
  'node-not-allowed': warning(
    'node',
    'The node is missing from its own `gossip.allow`',
    'add its node id on every node',
    { textAdvises: true },
  ),
  'policy-unsupported': warning(
    'node',
    'The node does not support the policy of the cluster',
    'upgrade DPR on that node',
  ),
  'document-conflict': warning(
    'node',
    'A change of the shared document lost to a concurrent change',
    'compare with `dpr config show`, then run `dpr config apply` with the services that you want',
    { hasEvent: true },
  ),
  'document-damaged': warning(
    'node',
    'The stored shared document is unusable, and no peer has supplied it yet',
    'start a peer, or run `dpr config apply`',
  ),
  'document-foreign': warning(
    'node',
    'The node ignores a shared document of another cluster',
    'check `dpr config show`, then run `dpr config apply`, which replaces the document on all nodes',
  ),
  'document-signer-removed': warning(
    'node',
    'The key that signed the shared document is no longer trusted',
    'check `dpr config show`, then run `dpr config apply` with a trusted key',
  ),
  'document-unapplied': warning(
    'node',
    'The node cannot fully apply the shared document',
    "correct the node's configuration and reload it, or apply other services",
  ),
  'document-unconfirmed': warning(
    'node',
    'The stored shared document may be of another cluster, so the node offers it to no peer',
    'start a peer, or check `dpr config show` and run `dpr config apply`',
    { delayMs: 5_000 },
  ),
  'document-unfetched': warning(
    'node',
    'A peer advertises a newer shared document, but does not deliver it',
    'run `dpr status` on that peer',
    { delayMs: 5_000 },
  ),
  'document-untrusted': warning(
    'node',
    "A peer's shared document is signed with a key that the node does not trust",
    'only if the key is yours, run `dpr join` or add the key to `operatorKeys`, and run `dpr node reload`',
  ),
  'config-invalid': warning(
    'node',
    'The configuration file, or a key or certificate file, is broken or missing',
    'run `dpr config check` on that node, and fix the file before the next restart',
  ),
  'config-unapplied': warning(
    'node',
    'The configuration file or a cluster key has changed, and the change is not in force',
    'reload or restart as the text says, or undo the change',
    { textAdvises: true },
  ),
  'vip-unlisted': warning(
    'address',
    'A node keeps a VIP that no running node lists in its configuration',
    'add the VIP to `published` on one node and reload, or run `dpr node retire-vip`',
    { textAdvises: true },
  ),
  'restart-needed': warning('node', 'A reloaded setting needs a restart', 'restart the daemon', {
    textAdvises: true,
    hasEvent: true,
  }),
  'peer-too-old': critical(
    'cluster',
    'A live peer runs release 0.3.0 or older',
    'stop the old nodes with `dpr node stop`, install this version, and start them',
  ),
  'version-differs': warning(
    'cluster',
    'A peer runs another version than this node',
    'bring all nodes to the same version, one node at a time',
    { plannedMs: MAINTENANCE_MS, category: 'differences', explainedBy: { 'mixed-versions': [] } },
  ),
  'setting-differs': warning(
    'cluster',
    'A cluster-wide setting differs on a peer',
    'use the same value on every node',
    { plannedMs: ROLLOUT_MS, category: 'differences' },
  ),
  'services-differ': warning(
    'cluster',
    'A peer has other services, or ignores their settings',
    'use the same services and version on every node',
    { plannedMs: ROLLOUT_MS, textAdvises: true, category: 'cluster' },
  ),
  'addressing-differs': warning(
    'cluster',
    'Only some nodes have `addressing: nat`',
    'use the same `addressing` on every node',
    { category: 'cluster' },
  ),
  'nopreempt-differs': warning('cluster', 'Only some nodes have `nopreempt`', 'set it on every node', {
    plannedMs: ROLLOUT_MS,
    textAdvises: true,
    category: 'cluster',
  }),
  'mtu-differs': warning('cluster', 'The MTUs on an L2 segment differ', 'use one MTU that the whole segment supports', {
    category: 'cluster',
  }),

  // The host
  'tun-fallback': warning('node', 'The eBPF datapath is unavailable', 'run `dpr doctor` on that node', {
    textAdvises: true,
    hasDoctorCheck: true,
    category: 'none',
  }),
  'local-clients-stay': info(
    'node',
    'The host lacks a feature, so its local clients cannot reach a peer',
    'if clients on that node use the services, see docs/local-clients.md',
    { hasDoctorCheck: true },
  ),
  'host-change-contested': warning(
    'node',
    "Another program keeps undoing DPR's addresses, routes, filters or rules",
    'run `dpr doctor` on that node, and `ip monitor` to see when it happens',
  ),
  'host-update-failed': warning(
    'node',
    'Addresses, routes or filters could not be updated',
    'run `dpr doctor` on that node',
  ),
  'interface-unusable': warning(
    'node',
    'An interface is down, missing or unreadable',
    'check `ip address` on that node',
  ),
  'resource-low': warning(
    'node',
    'The host is short of file descriptors or disk space',
    'raise the limit, or free up space outside the state directory',
    { textAdvises: true, hasEvent: true },
  ),
  'table-filling': warning(
    'node',
    'The flow table or the translation table is running out of space',
    'raise `datapath.flowTableEntries` or `datapath.translationEntries` to the value in the message',
    { textAdvises: true },
  ),
  'restart-loop': critical(
    'node',
    'A daemon has crashed 3 times, or was restarted 10 times, in a row. Ends when it has run for 2 minutes',
    "look for the cause in that node's log, with `journalctl -u dpr -p warning`, and for the OOM killer in its kernel log",
    { category: 'cluster' },
  ),
  'file-unsaved': warning(
    'node',
    'A state file cannot be written',
    'check the free space and the permissions of its directory',
  ),
  'file-permissions': warning('node', 'Other users can modify files of the daemon', 'correct the owner and the mode', {
    textAdvises: true,
    hasDoctorCheck: true,
  }),
  'console-failed': warning('node', 'The console could not start', 'check `console` in the configuration'),
  'console-proxy-unverified': warning(
    'node',
    'The reverse proxy does not send the secret of the console',
    'include the file that `dpr console` names',
    { textAdvises: true },
  ),
  'kubernetes-failed': warning(
    'node',
    'A request to the Kubernetes API fails',
    'check the API server and the permissions of the DPR pod',
    { textAdvises: true },
  ),
}

/** Conditions that a view of the cluster derives from the states of nodes, VIPs and services. */
export const DERIVED_CONDITIONS = {
  'address-unannounced': critical('address', 'No known node announces a VIP', 'run `dpr events --cluster` to see why', {
    headline: 'no owner',
    // In a handover, a moment passes between the release and the claim.
    delayMs: 1_000,
  }),
  'address-owner-unknown': warning(
    'address',
    'No reachable node announces an address, and whether another node does is unknown from here',
    'test the address from outside; `dpr events --cluster` shows why no node takes it over',
    { delayMs: 1_000 },
  ),
  'service-unknown': warning(
    'service',
    'No reachable node can serve a service or gets its clients, and whether another node does is unknown from here',
    'test the service from outside, and view the cluster from another node',
  ),
  'service-down': critical(
    'service',
    'No node can serve a service, or its clients arrive at a node that reaches none',
    'check its backend servers; `dpr services` shows each node',
  ),
  'service-partly-down': warning(
    'service',
    'A service without `vips` is down at some VIPs',
    'check its backend servers; `dpr services` shows each node; if it is not meant to be offered there, list its vips in the configuration',
  ),
  'clients-unverified': info(
    'cluster',
    'No node has evidence that an address or service answers clients',
    'test it from a client, or run `dpr doctor --cluster`',
  ),
  'node-isolated': critical(
    'node',
    'The queried node reaches none of its peers',
    'check its network, and view the cluster from another node',
  ),
  'node-dead': critical(
    'node',
    'A node sends no gossip; its daemon and its servers may still run',
    'check the host, the network, the firewalls and the cluster key',
    { explainedBy: { 'node-isolated': [] }, hasEvent: true, isLoggedByPeers: true },
  ),
  'daemon-down': critical(
    'node',
    "A node's gossip port refuses connections, or its daemon does not finish its start",
    'check `systemctl status dpr` or the DPR container on that node, and its firewall',
    { explainedBy: { 'node-isolated': [] }, hasEvent: true, isLoggedByPeers: true },
  ),
  'node-unhealthy': critical(
    'node',
    'All services on a node refuse connections or fail their checks',
    'check the backend server on that node; `dpr status` shows the health check results',
    { explainedBy: { 'server-refusing': ['node', 'service'] }, hasEvent: true },
  ),
  'node-partly-unhealthy': warning(
    'node',
    'Some services on a node refuse connections or fail their checks',
    'check the backend server on that node; `dpr status` shows the health check results',
    { explainedBy: { 'server-refusing': ['node', 'service'] }, hasEvent: true },
  ),
  'node-fail-open': critical('node', 'Load balancing is off on a node', 'run `dpr doctor` on that node'),
  'node-overloaded': warning(
    'node',
    'The load of a node is above its capacity',
    'add a node, or check what is using the CPU on that node',
  ),
  'admission-refusing': warning(
    'node',
    'Admission control refuses excess connections',
    'add a node, find out why the servers are slow, or raise load.refuseAboveMs',
  ),
  'node-unreachable': warning(
    'node',
    'The queried node redirects no connections to a live peer',
    'run `dpr status` on the queried node',
    { explainedBy: { 'path-down': ['node'] }, hasEvent: true, isLoggedByPeers: true },
  ),
  'node-suspect': warning('node', 'A node misses its probes', 'it will recover or be declared dead shortly', {
    hasEvent: true,
    isLoggedByPeers: true,
  }),
  'node-stalled': warning('node', 'A daemon stalled', 'if this recurs, check what is using the CPU on that node', {
    hasEvent: true,
  }),
  'node-unresponsive': warning('node', 'A live node did not report its status', 'run `dpr status` on that node'),
  'node-draining': warning(
    'node',
    'A node is drained',
    'to return it to service, run `dpr node undrain` on that node',
    { plannedMs: MAINTENANCE_MS, hasEvent: true },
  ),
  'mixed-versions': warning(
    'node',
    'A node runs another version than most nodes',
    'bring all nodes to the same version, one node at a time',
    { plannedMs: MAINTENANCE_MS },
  ),
  'check-failed': warning(
    'node',
    'A healthy service failed its last health check',
    'check the backend server on that node; if the failures continue, its traffic goes to other nodes',
  ),
}

export const CONDITIONS = { ...RAISED_CONDITIONS, ...DERIVED_CONDITIONS }
export type ConditionCode = keyof typeof CONDITIONS

/** Returns undefined for a code that only a newer version knows. */
export function conditionType(code: string): ConditionType | undefined {
  return Object.hasOwn(CONDITIONS, code) ? CONDITIONS[code as ConditionCode] : undefined
}
