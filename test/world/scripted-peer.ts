/**
 * A cluster member whose record and responses a test controls, to play a malicious or slow node. It replaces the daemon
 * of the last node, and runs only the gossip protocol, so it answers ARP for no VIP.
 */
import { packValue } from '../../gossip/members/bounded-msgpack.ts'
import { parseIdentity } from '../../gossip/members/identity.ts'
import { createMembership } from '../../gossip/shell.ts'
import type { Member, Membership, OwnRecord } from '../../gossip/types.ts'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { GossipNetwork } from '../../lab/world/host/gossip-network.ts'
import { SimulatedProcess } from '../../lab/world/time/scheduler.ts'
import { encodePage, LAST_PAGE, TOPIC_PULL } from '../../node/features/flows/sync/flow-messages.ts'
import { TOPIC_RELEASE } from '../../node/features/ownership/vips/failover-runner.ts'
import { formatMac } from '../../system/ip/bytes.ts'
import { formatIpv4 } from '../../system/ip/ip-text.ts'
import { memberOf } from '../node/members.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

export function withScriptedPeer(
  setup: Setup,
  script: (c: Cluster, peer: ScriptedPeer) => Promise<unknown>,
): Promise<void> {
  let peer: ScriptedPeer
  return inCluster({ ...setup, prepare: (c) => (peer = new ScriptedPeer(c)) }, async (c) => {
    peer.advertise({})
    await c.pass(1_000)
    await script(c, peer)
  })
}

export class ScriptedPeer {
  readonly process: SimulatedProcess
  /** The response to release requests. */
  release: 'confirmed' | 'refused' | 'ignored' = 'refused'
  answersPulls = true
  /** The flow pulls received so far, such as `h1 10.1.0.101`. */
  readonly pulls: string[] = []
  readonly #cluster: Cluster
  readonly #name: string
  #membership!: Membership

  constructor(cluster: Cluster) {
    this.#cluster = cluster
    this.#name = cluster.names.at(-1)!
    cluster.node(this.#name).hold('daemon')
    this.process = new SimulatedProcess(cluster.site.world.scheduler)
    this.process.post(() => void this.#start())
  }

  get membership(): Membership {
    return this.#membership
  }

  get peers(): Member[] {
    return this.#membership.members().filter(({ self }) => !self)
  }

  /** Advertises the record of a node that accepts all VIPs and owns none, with some changes. */
  advertise(changes: Partial<OwnRecord>): void {
    const { attachments, accepts, services } = this.peers[0]!.record
    const { spec, stack } = this.#cluster.node(this.#name)
    const attachment = { ...attachments[0]!, address: spec.nodeAddress, mac: formatMac(stack.nics[0]!.mac) }
    const record = { ...this.#bareRecord(), attachments: [attachment], accepts, services, ...changes }
    if (record.document === undefined) delete record.document
    this.process.post(() => this.#membership.setRecord(record))
  }

  #bareRecord(): OwnRecord {
    const gossipAddress = this.#cluster.node(this.#name).spec.nodeAddress
    return memberOf(this.#name, { gossipAddress, gossipPort: GOSSIP_PORT, attachments: [] }).record
  }

  async #start(): Promise<void> {
    const { disk, stack, spec } = this.#cluster.node(this.#name)
    const privateKey = disk.get('/var/lib/dpr/identity.key')!
    const own = { id: parseIdentity(privateKey).id, port: GOSSIP_PORT }
    const membership = await createMembership(
      async (options) => new GossipNetwork({ ...options, ...own }, stack, this.process),
      {
        privateKey,
        clusterKey: Buffer.from(String(disk.get('/etc/dpr/cluster.key')).trim()),
        listen: { address: spec.nodeAddress, port: GOSSIP_PORT },
        seeds: [],
        record: this.#bareRecord(),
        software: '0.1.0',
        now: stack.now,
      },
    )
    const never = new Promise<never>(() => undefined)
    membership.onAsk(TOPIC_RELEASE, () =>
      this.release === 'ignored' ? never : packValue({ stopped: this.release === 'confirmed' }),
    )
    membership.onAsk(TOPIC_PULL, (from, { address }) => {
      this.pulls.push(`${this.#cluster.site.world.names.get(from)} ${formatIpv4(address)}`)
      return this.answersPulls ? encodePage({ word: 'ends', address, list: 0, next: LAST_PAGE, flows: [] }) : never
    })
    this.#membership = membership
    await membership.start()
  }
}
