/** Fixture: complete members on an in-memory network in virtual time, which tests can start and kill. */
import { lanConfig, type GossipConfig } from '../../../gossip/config.ts'
import { verifySignature } from '../../../gossip/members/identity.ts'
import { Peer } from '../../../gossip/peer.ts'
import type { MembershipEvent } from '../../../gossip/types.ts'
import { MemoryNetwork, MemoryWorld } from '../../compliance/memory-network.ts'
import { recordOf, seededRandom, signerOf } from '../members/fixtures.ts'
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

  async start(index: number, { incarnation = 1, config = {} }: HostOptions = {}): Promise<MemoryHost> {
    const signer = await signerOf(index)
    const address = addressOf(index)
    const network = new MemoryNetwork(this.world, signer.id, address)
    const events: MembershipEvent[] = []
    const peer = new Peer({
      core: {
        config: lanConfig(config),
        signer,
        verify: verifySignature,
        record: recordOf(index, { gossipAddress: address.split(':')[0]! }),
        software: 'test',
        incarnation,
        random: seededRandom(index + 1),
      },
      network,
      clock: this.clock,
      seeds: index === 0 ? [] : [addressOf(0)],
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
    const sees = (host: MemoryHost): boolean => all.every(({ id }) => this.statusOf(host, id) === 'alive')
    this.clock.until('all see all', () => all.every(sees), 60_000)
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

  /** Cuts each of these off from each of those, both ways, silently. */
  cut(these: readonly MemoryHost[], those: readonly MemoryHost[]): void {
    for (const a of these) for (const b of those) if (a !== b) this.world.cut(a.address, b.address)
  }
}

interface HostOptions {
  incarnation?: number
  config?: Partial<GossipConfig>
}

const addressOf = (index: number): string => `10.1.${Math.floor(index / 250)}.${(index % 250) + 1}:7600`
