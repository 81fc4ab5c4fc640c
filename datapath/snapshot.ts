/**
 * The seam between control plane and datapath: one immutable value that says everything an engine needs to know. The
 * node builds it, an engine switches to it at once and echoes its version. It must survive a structured clone, since
 * engines live in worker threads.
 */

/** Size of the header that tunnels in UDP have besides. */
export const UDP_HEADER_BYTES = 8

/** How a packet travels to a member. `self`: the local stack. */
export type AddressingMode = 'self' | 'mac' | 'ipip' | 'nat'

export interface SnapshotMember {
  id: string
  /** Number that grows when the index is given to another member: old flow entries must not follow a reused index. */
  generation: number
  /**
   * First generation of this member at this index; absent: the present one. Flows of the generations in between are of a time
   * before its host restarted: nothing is left of them there, and they are reset.
   */
  firstGeneration?: number
  /** Whether the member may receive new flows from here. */
  eligible: boolean
  /** Treatment of packets of flows that already live there; `reset` is for a host that is proven to be gone. */
  existing: 'forward' | 'hold' | 'reset'
  mode: AddressingMode
  /** Interface towards the common segment, 0 without one. */
  ifindex: number
  /** The member's MAC on the common segment, 6 bytes; zeros without one. */
  mac: Uint8Array
  /** Every MAC by which the member may send to us; a frame from one of them was sent by a member. 6 bytes each. */
  macs: Uint8Array[]
  /** Node address, IPv4 as an unsigned 32-bit number in host order. */
  address: number
  /**
   * Further source addresses of the node's host, such as secondary and temporary ones; IPv4 as unsigned numbers, IPv6 as
   * `ipv6Number`. Connections from them to a node IP are served on the entry node. Absent: none.
   */
  sourceAddresses?: readonly number[]
  /** Whether the member was met at another address than `address`, which may be a client's. */
  isElsewhere?: true
  /** Largest IP packet on the wire towards the member, bytes, outer header included. */
  mtu: number
  /**
   * Whether tunnels from and to the member pass through WireGuard. In clear nothing is sent there by `ipip`, or taken from there.
   */
  encrypted?: true
  /** Port of `address` to which tunnels to the member go in UDP (kernel/udp.bpf.c). Absent: they are not in UDP. */
  tunnelPort?: number
  /** Ways to the member that are to be probed; absent for one that cannot or need not answer. */
  probe?: SnapshotProbe
}

/** A member that has stopped: nothing is left of the flows that it got under these generations, and they are reset. */
export interface SnapshotStopped {
  index: number
  generation: number
  firstGeneration: number
}

export interface SnapshotProbe {
  mac: boolean
  ipip: boolean
  /** Whether to probe at the member's node address, where redirected packets go with addressing `nat`. */
  nat?: boolean
  /** A published address that both hosts steer: probes go where redirected packets go. */
  address: number
}

/** WireGuard on this host, through which tunnels of `encrypted` members pass. */
export interface SnapshotWireguard {
  /** Index of the WireGuard device; 0 while there is none: then nothing is sent to these members. */
  ifindex: number
  /** MTU of the WireGuard device, bytes. */
  mtu: number
  /** The inlet (host/wireguard.ts), on which decrypted tunnels arrive, and nothing else does. */
  inlet: { ifindex: number; /** 6 bytes. */ mac: Uint8Array }
}

/** Largest packet of a tunnel to a member that leaves this host, outer header included, bytes. */
export function tunnelMtuTo(
  { mtu, encrypted, tunnelPort }: SnapshotMember,
  { wireguard }: Pick<Snapshot, 'wireguard'>,
): number {
  if (encrypted === true && wireguard !== undefined) return Math.min(mtu, wireguard.mtu)
  return tunnelPort === undefined ? mtu : mtu - UDP_HEADER_BYTES
}

export interface SnapshotAddress {
  /** Published address, IPv4 as an unsigned number; of IPv6 its `ipv6Number`. */
  address: number
  /** Bytes of an IPv6 address, 16 of them; absent: it is IPv4. */
  ipv6?: Uint8Array
  role: 'announcer' | 'former' | 'other'
  /** Whether routers spread the address over several hosts, and may do so anew at any time. */
  isAnycast?: true
  /**
   * Whether clients come here with the address although it is not claimed: an anycast address whose route is out, or this host's
   * own address.
   */
  isRouted?: true
  /**
   * Own address of this host to which clients write instead of this inner one, at the ports of services; IPv4 as an unsigned
   * number, of IPv6 its `ipv6Number`, with the bytes. An inner address stands for the own address of one host, which nobody else
   * can have, and is on no wire but inside tunnels (docs/design/own-addresses.md). It is `isRouted` at that host, and its role is
   * `other` everywhere.
   */
  own?: { address: number; ipv6?: Uint8Array }
  /** Member to which everything goes that this host sends from an inner address of another one. */
  home?: number
  /** The new announcer's member index, when role is `former`: where new flows go that do not stay here. */
  newAnnouncer?: number
  /**
   * Treatment of packets from the middle of an unknown TCP connection. `wait` is `ask` without a bound: somebody who cannot be
   * asked may have the socket. `elsewhere`: somebody else announces the address, and nothing of it is taken over here.
   */
  orphans:
    | { do: 'hold'; elsewhere?: true }
    | { do: 'ask' }
    | { do: 'wait' }
    | { do: 'previous'; member: number }
    | { do: 'local' }
}

export interface SnapshotService {
  protocol: 6 | 17
  port: number
  /** Index into `tables`. */
  table: number
  /** Index of the table for flows of IPv6, which not every member can serve; absent: the same table. */
  ipv6Table?: number
}

export interface SnapshotTable {
  /** Limit for active flows; 0 = nothing stays here, Infinity = everything does. */
  localLimit: number
  /** Member indices; self's own index means local. */
  ring: Uint16Array
  stateless: boolean
  /** Maglev table of member indices for new flows under table pressure. */
  fallback: Uint16Array
  /** `fallback` as it was a while ago, for UDP flows that routers may have sent to another host since; absent: it is the same. */
  settled?: Uint16Array
  /**
   * Members, this node included, that have no listening server or are ejected. Their UDP flows and retransmitted SYNs move to
   * another backend node, and so do new flows whose slot names them. Absent: none.
   */
  refusing?: Uint16Array
}

export interface Snapshot {
  version: number
  /** Index of this host in `members`. */
  self: number
  /** Members by index; `undefined` for an index that nobody holds now. */
  members: (SnapshotMember | undefined)[]
  /** Members that have stopped, none of `members`. Absent: nobody has. */
  stopped?: readonly SnapshotStopped[]
  addresses: SnapshotAddress[]
  /** Services hold on every published address. */
  services: SnapshotService[]
  tables: SnapshotTable[]
  /**
   * Addressing `nat`: the published address that is put back where a packet for a service names a node address of this
   * host. Absent: none is.
   */
  restores?: number
  /** WireGuard on this host. Absent: it encrypts nothing. */
  wireguard?: SnapshotWireguard
  /**
   * End of the time in which members may send here what they only guess to be here, CLOCK_BOOTTIME, ms: while this host had no
   * daemon they tried its kernel with packets of flows that nobody else knew. Absent: nobody guesses.
   */
  guessesUntilMs?: number
  /** End of the lease, CLOCK_BOOTTIME, ms. Past it the control plane is dead or stuck: new flows stay local, no RST, no ARP. */
  leaseUntilMs: number
}
