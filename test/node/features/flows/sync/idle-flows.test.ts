/** Idle redirected flows: which peers are polled, and what happens to flows that no longer exist. */
import { beforeEach, describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../../../datapath/flows/flow.ts'
import { createHandoffFlows, portsOf, tupleCount } from '../../../../../datapath/flows/transfer.ts'
import { parseIpv4 } from '../../../../../system/ip/bytes.ts'
import { boottimeMs } from '../../../../../system/linux/libc.ts'
import { member, P1, SELF, tableOf } from '../../../../../lab/harness/core-harness.ts'
import { decodeFlows } from '../../../../../node/features/flows/sync/flow-lookup.ts'
import { IdleFlows } from '../../../../../node/features/flows/sync/idle-flows.ts'
import { PROTOCOL_TCP } from '../../../../../system/ip/protocols.ts'
import { FakeDatapath } from '../../../../compliance/fake-datapath.ts'

const IDS = ['a', 'b', 'c']
const MINUTE_MS = 60_000

/** A host, a, that passes connections on to b and c. */
class Scene {
  readonly datapath = new FakeDatapath()
  /** Time since the flows were made, ms; the flows' own times are of the real clock. */
  passedMs = 0
  living = ['b', 'c']
  /** Questions that were asked, as "MEMBER topic: client ports". */
  readonly asked: string[] = []
  /** Client ports of each member's sockets; a member that is absent does not answer. */
  readonly sockets = new Map<string, readonly number[]>([
    ['b', []],
    ['c', []],
  ])
  readonly flows = new IdleFlows({
    datapath: this.datapath,
    asking: {
      ask: async (id, topic, question) => {
        const { flows } = decodeFlows(question)!
        const ports = Array.from({ length: tupleCount(flows) }, (_, i) => portsOf(flows, i) >>> 16)
        this.asked.push(`${id} ${topic.name}: ${ports.join(' ')}`)
        const here = this.sockets.get(id)
        if (here === undefined) throw new Error('it is starting')
        return Uint8Array.of(1, 0, 0, 0, ...ports.map((port) => (here.includes(port) ? 1 : 0)))
      },
    },
    view: () => ({ self: { id: 'a', index: SELF }, idOf: (index) => IDS[index] }),
    livePeers: () => this.living,
    now: () => boottimeMs() + this.passedMs,
  })

  async begin(): Promise<void> {
    await this.datapath.open()
    this.datapath.publish({
      version: 1,
      self: SELF,
      members: [member('a', '10.1.0.1', { mode: 'self' }), member('b', '10.1.0.2'), member('c', '10.1.0.3')],
      addresses: [{ address: parseIpv4(P1), role: 'announcer', flowMisses: { do: 'ask' } }],
      services: [{ protocol: 6, port: 80, table: 0 }],
      tables: [tableOf()],
      leaseUntilMs: Infinity,
    })
  }

  /** Makes flows with client ports 1 and 2 at b, and 3 at c. */
  async passOn(): Promise<void> {
    const flows = createHandoffFlows(3, 'destination', boottimeMs())
    flows.protocol.fill(PROTOCOL_TCP)
    flows.client.fill(parseIpv4('10.9.0.9'))
    flows.published.fill(parseIpv4(P1))
    flows.ports.set([1, 2, 3].map((port) => ((port << 16) | 80) >>> 0))
    flows.state.fill(FLOW_STATES.indexOf('established'))
    flows.destination.set([1, 1, 2])
    flows.generation.fill(1)
    expect(await this.datapath.transfer.take(flows)).toMatchObject({ taken: 3 })
  }

  get counted(): number[] {
    return Array.from(this.datapath.state().flowsByMember.slice(1, 3))
  }
}

let scene: Scene
beforeEach(async () => {
  scene = new Scene()
  await scene.begin()
})

describe('flows that are idle for a minute', () => {
  beforeEach(() => scene.passOn())

  it('are closed if their backend node does not have them', async () => {
    scene.sockets.set('b', [2])
    scene.passedMs = MINUTE_MS - 1_000
    await scene.flows.tick()
    expect(scene.asked).toEqual([])
    scene.passedMs = MINUTE_MS + 1_000
    await scene.flows.tick()
    expect(scene.asked).toEqual(['b who: 1 2', 'c who: 3'])
    expect(scene.counted).toEqual([1, 0])
    expect([scene.flows.asked, scene.flows.ended]).toEqual([3, 2])
    scene.passedMs *= 2
    await scene.flows.tick()
    expect(scene.asked.slice(2)).toEqual(['b who: 2'])
  })

  it('stay active if their backend node cannot answer or is dead', async () => {
    scene.sockets.delete('b')
    scene.living = ['b']
    scene.passedMs = MINUTE_MS + 1_000
    await scene.flows.tick()
    expect(scene.asked).toEqual(['b who: 1 2'])
    expect(scene.counted).toEqual([2, 1])
  })
})

it('without redirected flows, no peer is polled and the flow table is not scanned', async () => {
  scene.datapath.exportFlows = () => Promise.reject(new Error('nobody needs that'))
  scene.passedMs = MINUTE_MS + 1_000
  await scene.flows.tick()
  expect(scene.asked).toEqual([])
})
