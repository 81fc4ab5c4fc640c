/** Single probes of the network and of the local servers. Their schedules and verdicts are not part of the host. */
import type { AddressProber } from '../../datapath/paths/address-prober.ts'
import type { AnycastBeacons } from '../../datapath/paths/anycast-beacons.ts'
import type { ClientProber } from '../../datapath/paths/client-prober.ts'
import type { HostPing } from '../../datapath/paths/host-ping.ts'
import type { Neighbours } from '../../datapath/paths/neighbours.ts'
import type { ServiceEndpoint } from '../../datapath/tun/hairpin-device.ts'
import type { Translations } from '../../system/sockets/translations.ts'
import type { Config } from '../base/config/keys.ts'
import type { ReadSource } from './checks/load-sources.ts'
import type { LocalPrograms } from './checks/local-program.ts'
import type { RunCheck } from './checks/run-check.ts'
import type { readFirewall } from './firewall/read-firewall.ts'

export type NeighbourProber = Pick<Neighbours, 'ask' | 'counters' | 'close'>

/**
 * Result of a port probe. Undefined if there was no reply, or if real clients might get a different reply than the
 * probe.
 */
export type ProbeResult = 'open' | 'closed' | undefined

/** The address and port in a container to which a port of the host leads. */
export interface ContainerPort extends ServiceEndpoint {
  /** Ids of the network namespaces that have the address. */
  readonly namespaces: readonly number[]
  /** Whether a proxy forwards the connections, rather than DNAT. */
  readonly isProxied: boolean
  /** The host's address and port, with DNAT. */
  readonly via?: ServiceEndpoint
}

/** Probes of the containers behind published ports. */
export interface ContainerProbes {
  /** Whether the host routes packets to other network namespaces. Cheap. */
  readonly mayExist: () => boolean
  /** Returns a search for the container behind a local port. It caches the host's state, so use it for one scan. */
  readonly locator: () => (endpoint: ServiceEndpoint) => Promise<ContainerPort | undefined>
  /** Sends nothing. @returns undefined if the container's sockets cannot be read */
  readonly hasSocket: (target: ContainerPort) => boolean | undefined
  /** Sends a SYN, or an empty datagram from `source`. */
  readonly probe: (target: ContainerPort, source: string) => Promise<ProbeResult>
  /** Whether a local socket acts as a proxy for a closed port. It gets a connection or an empty datagram. */
  readonly forwardsTo: (endpoint: ServiceEndpoint, target: ContainerPort) => Promise<boolean>
  /** Deletes the conntrack entries that keep UDP sessions from the DNAT rules of these ports. */
  readonly releaseSessions?: (endpoints: readonly ServiceEndpoint[]) => Promise<void>
}

/** Probes of the servers on this host. */
export interface ServerProbes {
  /** Absent if the host cannot run containers. */
  readonly containers?: ContainerProbes
  /** Runs one health check. Never rejects. */
  readonly check: RunCheck
  /** Runs a check program whose connections stay on this host. Never rejects. */
  readonly localProgram: LocalPrograms['run']
  /** Probes an IPv4 port as if from outside, so that DNAT rules apply. */
  readonly portProbe: (endpoint: ServiceEndpoint) => Promise<ProbeResult>
  /** Probes a port over loopback. */
  readonly loopback: (endpoint: ServiceEndpoint) => Promise<ProbeResult>
  /** Reads which kinds of DNAT rules exist. Never rejects. */
  readonly translations: () => Promise<Translations>
  /** Whether the rules that set the source of UDP replies are installed. Cheap. Absent if no server needs them. */
  readonly hasUdpReplies?: () => boolean
  /** Reads the firewall's rules. */
  readonly firewall: () => ReturnType<typeof readFirewall>
  readonly close: () => Promise<void>
}

export interface HostProbes {
  /** Creates a sender of ARP requests and neighbor solicitations. */
  readonly neighbours: () => NeighbourProber
  /** Creates a prober that tests whether a peer's host is up, also across routers. */
  readonly ping: () => Pick<HostPing, 'ask'>
  /** Creates a sender of TCP keepalives to clients. */
  readonly clients: () => Pick<ClientProber, 'ask' | 'close'>
  /** Creates a prober that tests a VIP, node IP or floating IP on the clients' path. */
  readonly addresses: () => Pick<AddressProber, 'send' | 'ask' | 'askOwner' | 'close'>
  /** Creates the beacons that detect another cluster on an anycast VIP. */
  readonly beacons: (nodeAddress: number) => Pick<AnycastBeacons, 'send' | 'receive' | 'close'>
  /** Whether a remote port answers a SYN with a SYN-ACK in time. Its server sees no connection. Never rejects. */
  readonly isPortOpen: (address: string, port: number, timeoutMs: number) => Promise<boolean>
  /** @param stopped aborts the requests that outlive their check */
  readonly servers: (stopped: AbortSignal) => ServerProbes
  /** Creates the reader of a load source; undefined for `flows` and `requests`, which the datapath counts. */
  readonly loadSource: (load: Config['load']) => ReadSource | undefined
}
