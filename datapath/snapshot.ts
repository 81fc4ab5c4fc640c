/**
 * The snapshot: the datapath's complete configuration as one immutable value. The control plane builds it; the datapath
 * activates it immediately and reports its version back. It must be structured-cloneable, because the datapath runs in
 * worker threads.
 */

/** Extra header bytes of a UDP-encapsulated tunnel. */
export const UDP_HEADER_BYTES = 8

/** Maximum number of nodes in a snapshot. The design target is a few hundred nodes. */
export const MEMBERS_MAX = 1_024

/** Forwarding mode for packets to a backend node. `self` delivers to the local network stack. */
export type AddressingMode = 'self' | 'mac' | 'ipip' | 'nat'

export interface SnapshotMember {
  id: string
  /**
   * Incremented when the index is reassigned to another node, so that old flow entries do not follow a reused index.
   */
  generation: number
  /**
   * The `generation` that this member had when it first got this index; defaults to the current `generation`. A flow
   * with a generation from this value up to, but excluding, the current one predates a reboot of the member's host. Its
   * socket is gone, so the flow is reset.
   */
  firstGeneration?: number
  /** Whether new flows may be redirected to this backend node. */
  eligible: boolean
  /**
   * Action for packets of existing flows on this backend node. `reset` is used once its host is confirmed to be down.
   */
  existing: 'forward' | 'hold' | 'reset'
  mode: AddressingMode
  /** Index of the local interface on the L2 segment shared with the peer; 0 if there is no shared segment. */
  ifindex: number
  /** The peer's MAC on the shared L2 segment, 6 bytes; all zeros if there is no shared segment. */
  mac: Uint8Array
  /** All source MACs that the peer may use, 6 bytes each. A frame from one of them is treated as sent by the peer. */
  macs: Uint8Array[]
  /** Node IP, as an unsigned 32-bit IPv4 number in host byte order. */
  address: number
  /**
   * Additional source addresses of the node, such as secondary and temporary addresses, as unsigned numbers or
   * `ipv6Number`. A connection from one of these addresses to a node IP stays on that node if it runs the service.
   */
  sourceAddresses?: readonly number[]
  /** True if the node accepts tunneled packets of its own local clients: their requests, and floating IP replies. */
  hasLoopbackHook?: true
  /**
   * True if the peer connected to this node from an address other than its advertised `address`. In that case `address`
   * is unverified and may really belong to a client.
   */
  isElsewhere?: true
  /** Path MTU to the peer in bytes, including the outer header. */
  mtu: number
  /**
   * True if tunnels to and from the peer use WireGuard. Unencrypted IPIP is then neither sent to the peer nor accepted
   * from it.
   */
  encrypted?: true
  /** The peer's UDP port for UDP-encapsulated tunnels (kernel/programs/udp.bpf.c). Absent if tunnels do not use UDP. */
  tunnelPort?: number
  /** Paths to probe. Absent if the peer cannot reply to probes or does not need to be probed. */
  probe?: SnapshotProbe
}

/**
 * A node that has stopped. Flows that were redirected to it, with a generation from `firstGeneration` to `generation`,
 * no longer exist and are reset.
 */
export interface SnapshotStopped {
  index: number
  generation: number
  firstGeneration: number
}

export interface SnapshotProbe {
  mac: boolean
  ipip: boolean
  /** Whether to probe the peer's node IP, which is the destination of redirected packets in NAT mode. */
  nat?: boolean
  /** Whether the peer's tunnel probes get no reply, so that it sends no new flows through the tunnel. */
  refusesTunnel?: boolean
  /**
   * Destination of the probes: a VIP that both nodes steer, so that probes take the same path as redirected packets.
   * It is 0 if they share no IPv4 VIP.
   */
  address: number
  /** The same for IPv6. */
  ipv6?: Uint8Array
  /** Whether the peer answers probes that imitate a client. */
  asClients?: true
  /** The peer's gossip status, unless it is alive. Probe replies then show whether the peer still forwards packets. */
  status?: 'suspect' | 'dead'
}

/**
 * Whose packet a probe imitates. A redirected packet keeps its client's source address, which a switch port's source
 * filter drops although it passes the node's own.
 */
export const AS_NODE = 0
export const AS_IPV4_CLIENT = 1
export const AS_IPV6_CLIENT = 2
export type ProbeOrigin = typeof AS_NODE | typeof AS_IPV4_CLIENT | typeof AS_IPV6_CLIENT

/**
 * Returns the clients that the probes to a peer imitate. A tunnel hides the client's address. A standby tunnel has the
 * same steps anyway, so that protocol 41 is tested, and so that it does not come up before the `mac` path.
 */
export function imitatedClients({ mac, nat, address, ipv6, asClients }: SnapshotProbe): ProbeOrigin[] {
  const clients: ProbeOrigin[] = []
  if (asClients !== true || !(mac || nat)) return clients
  if (address !== 0) clients.push(AS_IPV4_CLIENT)
  if (ipv6 !== undefined) clients.push(AS_IPV6_CLIENT)
  return clients
}

/** The local WireGuard device, which carries the tunnels to `encrypted` peers. */
export interface SnapshotWireguard {
  /** Interface index of the WireGuard device. While it is 0, nothing is sent to `encrypted` peers. */
  ifindex: number
  /** MTU of the WireGuard device, bytes. */
  mtu: number
  /** The WireGuard ingress device (host/wireguard.ts). Only decrypted tunnel packets arrive on it. */
  wgIngress: { ifindex: number; /** 6 bytes. */ mac: Uint8Array }
}

/** Maximum size in bytes of a tunnel packet sent to a peer, including the outer header. */
export function tunnelMtuTo(
  { mtu, encrypted, tunnelPort }: SnapshotMember,
  { wireguard }: Pick<Snapshot, 'wireguard'>,
): number {
  if (encrypted === true && wireguard !== undefined) return Math.min(mtu, wireguard.mtu)
  return tunnelPort === undefined ? mtu : mtu - UDP_HEADER_BYTES
}

export interface SnapshotAddress {
  /** The service address: an unsigned number for IPv4, or the `ipv6Number` for IPv6. */
  address: number
  /** The 16 bytes of an IPv6 address. Absent for IPv4. */
  ipv6?: Uint8Array
  role: 'announcer' | 'former' | 'other'
  /** The only interface on which gratuitous ARP or NDP announces the VIP. Default: all interfaces. */
  announcedOn?: number
  /**
   * The MAC of the only interface whose clients may be redirected; empty if this node lacks it. Other clients stay on
   * this node and on their own interface, where the firewall decides. Default: all interfaces.
   */
  clientsMac?: Uint8Array
  /** True for an anycast VIP: routers spread its flows over several nodes and may rehash them at any time. */
  isAnycast?: true
  /**
   * True if routing, not an ARP or NDP announcement by the datapath, brings client traffic for the address to this
   * node. This applies to an anycast VIP whose route is announced, to this node's own IP, and to a floating IP.
   */
  isRouted?: true
  /**
   * Node-IP mode: the node IP that clients connect to, if this entry is this node's alias address. It is an unsigned
   * number for IPv4, or the `ipv6Number` and the bytes for IPv6.
   *
   * An alias address stands in for one node's IP, because no other host can configure that IP. It appears on the wire
   * only inside tunnels (docs/design/node-ip.md). Its entry has `isRouted` set on the node that owns the IP, and has
   * the role `other` on all nodes.
   */
  own?: { address: number; ipv6?: Uint8Array }
  /** True for this node's alias address while the node stops. The flows that it has redirected are then reset. */
  isClosing?: true
  /** True for a floating IP: a VIP from which only the node that receives it may send (docs/design/floating-ips.md). */
  isFloatingIp?: true
  /** For a floating IP that is moving to this node: a time at which its packets did not arrive here yet. */
  elsewhereMs?: number
  /**
   * For a peer's alias address, or a floating IP that a peer receives: the member index of that peer. All replies from
   * the address are tunneled to it.
   */
  entryNode?: number
  /** Member index of the new VIP owner if `role` is `former`. New flows that are not served locally are sent to it. */
  newVipOwner?: number
  /**
   * Action on a flow miss (a mid-stream TCP packet without a flow entry):
   * - `hold`: do not deliver or reset the packet. `elsewhere` is set if another node owns the VIP and this node is not
   *   taking it over.
   * - `ask`: look the flow up on the peers.
   * - `wait`: like `ask`, but without a timeout, because an unreachable peer may have the socket.
   * - `previous`: forward the packet to the previous VIP owner, `member`.
   * - `local`: deliver the packet to the local stack.
   */
  flowMisses:
    | { do: 'hold'; elsewhere?: true }
    | { do: 'ask' }
    | { do: 'wait' }
    | { do: 'previous'; member: number }
    | { do: 'local' }
}

/**
 * A frontend: a port or port range of a service, at one address or at all. The datapath first looks for an entry with
 * the packet's address, and then for an entry without an address. Entries with the same `address` do not overlap.
 */
export interface SnapshotService {
  protocol: 6 | 17
  port: number
  /** Last port of a range. Defaults to `port`. */
  lastPort?: number
  /** The service address, as in `SnapshotAddress`. */
  address?: number
  /** The slot of this port or range (delivery/service-slots.ts). Absent without transparent delivery. */
  slot?: number
  /** Index into `tables`. */
  table: number
  /** Index into `tables` for IPv6 flows, which some nodes may be unable to serve. Defaults to `table`. */
  ipv6Table?: number
  /** Index into `Snapshot.access`. Absent if all clients may connect. */
  access?: number
  /** True for the port of a web server. Another node may then serve a peer's connection to this node's IP. */
  isWeb?: true
}

/** The clients that may open flows, as IPv4 and IPv6 blocks in canonical CIDR form. `deny` overrides `allow`. */
export interface SnapshotAccess {
  allow?: readonly string[]
  deny?: readonly string[]
}

/** A slot of `SnapshotTable.fixed` that belongs to no node. */
export const NOT_FIXED = 0xffff

/** Maximum number of pinned clients in a table, which the eBPF datapath's binary search can handle. */
export const PINNED_MAX = 65_535

export interface SnapshotTable {
  /**
   * Number of active flows up to which new flows are served locally. 0 redirects all new flows; Infinity redirects
   * none.
   */
  localLimit: number
  /** Member indices of the backend nodes, used in turn. This node's own index means local delivery. */
  ring: Uint16Array
  stateless: boolean
  /**
   * Client affinity: a new flow goes to the slot of `hashTable` that the client's address (for IPv6, its /64) hashes to,
   * regardless of the VIP, the ports and the load. Flows still get entries.
   */
  affinity?: true
  /**
   * With `affinity`: the clients that stay on a node other than that of their slot, as long as it is reachable and not
   * refusing. Pairs of affinity hash and member index, sorted by hash; at most `PINNED_MAX`.
   */
  pinned?: Uint32Array
  /**
   * True if this node does not run the table's services. A new flow is then never served locally, not even after the
   * lease has expired. If no backend node is available, the flow is refused.
   */
  isRemote?: true
  /** True if this node reaches no healthy backend node. Like `failsClosed`, it affects only rules/owner-answer.ts. */
  isDown?: true
  failsClosed?: true
  /** True if the table gives new flows to nodes that are not `eligible`, because no better node is left. */
  hasLastResort?: true
  /**
   * True if local clients leave this node: it must not serve them, or it is not eligible and a peer is. The table then
   * also outlasts the lease, for all clients.
   */
  sendsLocalClients?: true
  /** True if their UDP sessions leave too, because the local server is unhealthy. */
  sendsLocalSessions?: true
  /** True if the ring is used in turn even while other tables select backend nodes by live request counts. */
  ignoresLoad?: true
  /** The share of its capacity that this node has during its slow start: a multiple of 1/256, above 0 and below 1. */
  ramp?: number
  /**
   * Fixed shares: slots that new flows take in turn before the local limit and the ring apply. A flow that gets a member
   * index goes to that node, and a flow that gets `NOT_FIXED` is placed as usual.
   */
  fixed?: Uint16Array
  /** Maglev table of member indices, used for new flows while the flow table is under pressure. */
  hashTable: Uint16Array
  /**
   * The `hashTable` from before a recent membership change. It locates existing UDP flows that routers have since
   * moved to another entry node. Absent if it equals `hashTable`.
   */
  settled?: Uint16Array
  /**
   * Nodes that do not run the service, have no listening server or are ejected; may include this node. Their UDP flows and retransmitted SYNs
   * are moved to another backend node, and new flows skip their slots. Absent if there are none.
   */
  refusing?: Uint16Array
}

/** Fields, tables and slot arrays that are the same objects as in the previous snapshot are not written again. */
export interface Snapshot {
  version: number
  /** Index of this node in `members`. */
  self: number
  /** Nodes by member index; `undefined` for an unused index. */
  members: (SnapshotMember | undefined)[]
  /** Nodes that have stopped and are no longer in `members`. Absent if there are none. */
  stopped?: readonly SnapshotStopped[]
  addresses: SnapshotAddress[]
  services: SnapshotService[]
  access?: readonly SnapshotAccess[]
  /** The nodes' addresses. `access` does not apply to the packets from these sources that arrive through WireGuard. */
  nodeSources?: readonly string[]
  /** Clients that may open no flow to any service, as IPv4 and IPv6 blocks in canonical CIDR form. */
  bans?: readonly string[]
  /** The first table's `localLimit` applies to the reported number of active flows. */
  tables: readonly SnapshotTable[]
  /**
   * NAT mode: the VIP to restore as the destination of service packets that are addressed to this node's IP. Absent if
   * no address is restored.
   */
  restores?: number
  /** The local WireGuard device. Absent if encryption is off. */
  wireguard?: SnapshotWireguard
  /**
   * Time (CLOCK_BOOTTIME, ms) until which a packet from a peer may belong to a flow that this node never served. While
   * this node's daemon is down, peers send it packets of unknown flows in case its kernel has the socket, and they may
   * continue briefly after the restart. Absent if no peer does so.
   */
  guessesUntilMs?: number
  /** Ports whose unknown UDP flows stay local, because the host may be serving sessions that no flow table records. */
  untrackedUdp?: { readonly first: number; readonly last: number }
  /**
   * Lease expiry (CLOCK_BOOTTIME, ms). After it, the control plane is assumed dead or stuck: new flows are served
   * locally, and the datapath sends no RST or ARP.
   */
  leaseUntilMs: number
  /** True if the datapath must only answer ARP and NDP requests for its VIPs, and send no announcements. */
  isPassive?: true
  /** True if no VIP is announced only because the daemon has stalled. */
  isStale?: true
  /** True until this node has checked its servers and met its peers, so that its tables may be wrong. */
  isStarting?: true
  /** True while a starting node may not know the healthy nodes yet. A SYN that no node can serve then gets no RST. */
  isLearning?: true
  /** True from the drain of a deploy on this node to the end of its command. */
  isDeploying?: true
  /** True with the key `localClients`: `sendsLocalClients` then also applies to the clients behind a peer. */
  placesAllLocalClients?: true
  quiet?: SnapshotQuiet
}

/** Keeps this node from fighting over VIPs with lost peers, which may serve them beyond a partition. */
export interface SnapshotQuiet {
  /** The VIPs whose periodic announcements wait until this node's owner probe returns. */
  addresses: readonly number[]
  /** The VIPs that another node has been seen to serve. */
  elsewhere: readonly number[]
  /** The lost peers, against which no VIP is defended. As `formatMac` writes them. */
  macs: readonly string[]
}

export const OUTER_HEADER_BYTES = 20

const OUTSIDE_CLUSTER = ['version', 'leaseUntilMs', 'services', 'access', 'nodeSources', 'bans', 'tables'] as const

/** The part of a snapshot that describes the nodes and addresses. */
export type SnapshotCluster = Omit<Snapshot, (typeof OUTSIDE_CLUSTER)[number]>

/** Whether two snapshots share the objects that describe the nodes and addresses. */
export function isSameCluster(before: Snapshot | undefined, now: Snapshot): boolean {
  if (before === undefined) return false
  const fields = Object.keys({ ...before, ...now }) as (keyof Snapshot)[]
  return fields.every((field) => before[field] === now[field] || OUTSIDE_CLUSTER.some((other) => other === field))
}
