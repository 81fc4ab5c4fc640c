/**
 * Everything through which a daemon touches the outside world, except timers, the wall clock and `Math.random`. All
 * decisions are made above this interface, so the same daemon runs on Linux (linux/) and in the simulator.
 */
import type { ZlibOptions } from 'node:zlib'
import type { SeedOutcome } from '../../gossip/links/seeds.ts'
import type { MemberNetworkOptions, MemberNetwork } from '../../gossip/network.ts'
import type { ConfigFile, FloatingIpSettings } from '../base/config/keys.ts'
import type { OpenContainerEngine } from './containers/engine.ts'
import type { NamesSettings } from './dns/open.ts'
import type { DnsProvider } from './dns/provider.ts'
import type { Files, StateDirectories } from './files.ts'
import type { FloatingIpProvider } from './floating-ips/provider.ts'
import type { Forwarding } from './forwarding.ts'
import type { HostInterfaces } from './interfaces.ts'
import type { MdnsOptions, Mdns } from './mdns/mdns.ts'
import type { HostProbes } from './probes.ts'
import type { HostProcess, HostResources } from './process.ts'
import type { HookProgram, ProgramFailure } from './process/hook-program.ts'
import type { HostServers } from './servers.ts'
import type { HostSockets } from './sockets.ts'

export interface HostClock {
  /** CLOCK_BOOTTIME, which keeps running during a suspend. The datapath's lease uses the same clock. */
  readonly boottimeMs: () => number
  /** CLOCK_MONOTONIC, the clock of the request meter and the supervisor. */
  readonly monotonicMs: () => number
  /** CPU time of the main thread. */
  readonly threadCpuMs: () => number
}

export interface HostGossip {
  /** Creates the transport of the membership, without opening sockets. @throws GossipError */
  readonly network: (options: MemberNetworkOptions) => Promise<MemberNetwork>
  /** Tests whether the seeds accept one of the cluster keys, without joining. */
  readonly probeSeeds: (options: {
    seeds: readonly string[]
    clusterKeys: readonly Uint8Array[]
  }) => Promise<SeedOutcome[]>
  /** Resolves a host name within a few seconds, IPv4 addresses first. Never rejects. */
  readonly lookup: (name: string) => Promise<string[]>
  /** Creates the mDNS discovery, without starting it. */
  readonly mdns: (options: MdnsOptions) => Discovery
}

export type Discovery = Pick<Mdns, 'start' | 'stop' | 'setTags' | 'setInterfaces' | 'counters'>

export interface HostProviders {
  /** Opens the API that moves floating IPs. */
  readonly floatingIps: (settings: FloatingIpSettings) => Promise<FloatingIpProvider>
  /** Opens the API that changes DNS records. */
  readonly dns: (settings: NamesSettings) => Promise<DnsProvider>
}

/** The properties of a host on which default settings depend. */
export interface HostFacts {
  /** Whether the host can load the eBPF programs for UDP tunnels. */
  readonly hasUdpTunnels: () => boolean
  /** Whether the host runs in a cloud where a private node IP usually has a public counterpart. */
  readonly isInNatCloud: () => boolean
  /** Returns the feature for lack of which local clients must stay on this host, if there is one. */
  readonly localClientsFallback: (config: ConfigFile) => string | undefined
}

/** Raw DEFLATE (RFC 1951). */
export type Compression = Record<'deflate' | 'inflate', (bytes: Uint8Array, options: ZlibOptions) => Promise<Buffer>>

/** Runs a hook or a check program. Never rejects. @returns undefined if the program succeeded */
export type RunProgram = (program: HookProgram) => Promise<ProgramFailure | undefined>

/** The parts that forwarding needs. The early start gets only these, because the others take long to load. */
export interface EarlyHost {
  readonly clock: HostClock
  /** Changes with every boot. */
  readonly bootId: string
  readonly files: Files
  readonly directories: StateDirectories
  readonly interfaces: HostInterfaces
  readonly sockets: HostSockets
  readonly process: HostProcess
  readonly forwarding: Forwarding
}

export interface Host extends EarlyHost {
  /** Absent on a host that lacks nothing. */
  readonly facts?: HostFacts
  readonly gossip: HostGossip
  readonly probes: HostProbes
  readonly runProgram: RunProgram
  readonly openContainerEngine: OpenContainerEngine
  readonly providers: HostProviders
  readonly servers: HostServers
  readonly resources: HostResources
  readonly compression: Compression
}
