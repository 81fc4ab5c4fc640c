/** Fixture: complete members on an in-memory network in virtual time, which tests can start and kill. */
import { lanConfig, type GossipConfig } from '../../../gossip/config.ts'
import { hostOf } from '../../../gossip/endpoint.ts'
import type { Signer } from '../../../gossip/members/identity.ts'
import { Peer } from '../../../gossip/peer.ts'
import type { MembershipEvent, OwnRecord } from '../../../gossip/types.ts'
import { gossipAddressOf } from '../../../lab/simulate/identities.ts'
import { MemoryNetwork, MemoryWorld } from '../../compliance/memory-network.ts'
import { coreOptions, recordOf, signerOf } from '../members/fixtures.ts'
import { VirtualClock } from '../members/virtual-clock.ts'

export interface MemoryHost {
  readonly id: string
  readonly address: string
  readonly network: MemoryNetwork
  readonly peer: Peer
  readonly events: MembershipEvent[]
}

export class MemoryHosts {
  readonly clock = new VirtualClock()
  readonly world = new MemoryWorld(this.clock)

  async start(index: number, options: HostOptions = {}): Promise<MemoryHost> {
    const { address = gossipAddressOf(index), seeds = index === 0 ? [] : [gossipAddressOf(0)], known = [] } = options
    const { incarnation = 1, config, admits, signer = await signerOf(index) } = options
    const network = new MemoryNetwork(this.world, signer.id, address)
    const events: MembershipEvent[] = []
    const record = recordOf(index, addressFields(index, address))
    const peer = new Peer({
      core: coreOptions(index, signer, { config: lanConfig(config), record, incarnation, ...(admits && { admits }) }),
      network,
      clock: this.clock,
      seeds,
      known,
      onEvent: (event) => events.push(event),
    })
    await network.start(peer.handlers)
    peer.begin()
    return { id: signer.id, address, network, peer, events }
  }

  /** Starts hosts 0 to size−1, and waits until all see all. */
  async startAll(size: number, options: HostOptions = {}): Promise<MemoryHost[]> {
    const all: MemoryHost[] = []
    for (let i = 0; i < size; i++) all.push(await this.start(i, options))
    this.clock.until('all see all', () => all.every((host) => this.seesAll(host, all)), 60_000)
    return all
  }

  /** Ends a host as a killed process ends. */
  async kill(host: MemoryHost): Promise<void> {
    host.peer.stop()
    await host.network.stop()
  }

  statusOf(viewer: MemoryHost, id: string): string | undefined {
    return viewer.peer.core.member(this.clock.now(), id)?.status
  }

  seesAll(viewer: MemoryHost, all: readonly MemoryHost[]): boolean {
    return all.every(({ id }) => this.statusOf(viewer, id) === 'alive')
  }

  /** Cuts each of these off from each of those, both ways, silently. */
  cut(these: readonly MemoryHost[], those: readonly MemoryHost[]): void {
    for (const a of these) for (const b of those) if (a !== b) this.world.cut(a.address, b.address)
  }
}

interface HostOptions {
  address?: string
  seeds?: readonly string[]
  known?: readonly string[]
  admits?: (id: string) => boolean
  signer?: Signer
  incarnation?: number
  config?: Partial<GossipConfig>
}

/** Returns the record fields for a gossip address. A host without IPv4 advertises a placeholder. */
function addressFields(index: number, address: string): Partial<OwnRecord> {
  const host = hostOf(address)
  return host.includes(':') ? { gossipAddress: `0.0.0.${index + 1}`, gossipIpv6: host } : { gossipAddress: host }
}
