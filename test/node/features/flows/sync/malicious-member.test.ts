/**
 * A malicious node claims every connection, in flow pulls and in flow lookups, over real links. Another node has the
 * socket, and must get the flows and packets after the VIP has moved.
 */
import { afterEach, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../../../datapath/flows/flow.ts'
import { flowsOf, pagesOf } from '../../../../../datapath/flows/pages.ts'
import { clientOf, portsOf, vipOf } from '../../../../../datapath/flows/transfer.ts'
import { boottimeMs } from '../../../../../system/linux/libc.ts'
import { ipNumber } from '../../../../../system/ip/ip-text.ts'
import { SocketScope } from '../../../../../system/sockets/local-sockets.ts'
import type { Membership } from '../../../../../gossip/types.ts'
import { member, tableOf } from '../../../../../lab/harness/core-harness.ts'
import { tcpPacket, type TcpFields } from '../../../../../lab/harness/packets.ts'
import type { RecordedEvent } from '../../../../../node/base/event-log.ts'
import { FlowHandoff } from '../../../../../node/features/flows/sync/flow-handoff.ts'
import { encodePage, LAST_PAGE, TOPIC_PULL } from '../../../../../node/features/flows/sync/flow-messages.ts'
import { encodeFlows, TOPIC_WHO } from '../../../../../node/features/flows/sync/flow-lookup.ts'
import { createLogger } from '../../../../../node/base/log.ts'
import { FakeDatapath } from '../../../../compliance/fake-datapath.ts'
import { socketsOn } from '../../../../system/sockets/socket-lists.ts'
import { Cleanups } from '../../../../gossip/links/loopback-cluster.ts'
import { untilPasses } from '../../../../patience.ts'
import { PLAIN_VIEW } from './sync-bench.ts'

const cleanups = new Cleanups()
afterEach(cleanups.undoAll)

const P = '10.1.0.101'
const CLIENT = '10.9.0.9'
const PORT = 40_000
/** Places of the members, in the cluster and in snapshots. */
const [ASKER, SERVER, MALICIOUS_NODE] = [0, 1, 2]

/** A host without a network: packets are handed to its engine. */
class Host {
  readonly datapath = new FakeDatapath()
  readonly events: RecordedEvent[] = []
  readonly handoff: FlowHandoff
  readonly #self: number

  constructor(self: number, ids: readonly string[], membership: Membership, ports: readonly number[]) {
    this.#self = self
    const indexOf = (id: string) => ({ index: ids.indexOf(id), generation: 1 })
    this.handoff = new FlowHandoff({
      membership,
      asking: membership,
      datapath: this.datapath,
      sockets: {
        list: async () => socketsOn(P, ports.map((port) => ({ client: CLIENT, port, state: 'established' })), boottimeMs()), // prettier-ignore
        counters: () => ({ lists: 0, fromText: 0, translated: 0, interrupted: 0, ignored: 0, incomplete: 0 }),
        close: () => undefined,
      },
      reachability: { hostOnLink: () => undefined },
      known: [],
      scope: () => new SocketScope([ipNumber(P)], [80]),
      isService: (_protocol, port) => port === 80,
      speaksUdp: () => true,
      view: () => ({
        ...PLAIN_VIEW,
        self: { id: ids[self]!, index: self },
        indexOf,
        idOf: (index) => ids[index],
        othersAnnouncing: () => (self === ASKER ? [] : [ids[ASKER]!]),
        entryNodes: new Map(),
        isAnycast: () => false,
      }),
      isAnyUndecided: () => false,
      log: createLogger({ level: 'silent', format: 'json' }, { write: () => undefined }),
      record: (event) => this.events.push(event),
      now: boottimeMs,
    })
    cleanups.add(() => this.handoff.close())
  }

  async start(): Promise<void> {
    await this.datapath.open()
    this.datapath.publish({
      version: 1,
      self: this.#self,
      members: ['10.1.0.1', '10.1.0.2', '10.1.0.3'].map((address, i) => {
        const one = member(`h${i}`, address)
        return i === this.#self ? { ...one, mode: 'self' as const } : { ...one, generation: 1 }
      }),
      addresses: [{ address: ipNumber(P), role: 'announcer', flowMisses: { do: 'ask' } }],
      services: [{ protocol: 6, port: 80, table: 0 }],
      tables: [tableOf({ localLimit: 1_000 })],
      leaseUntilMs: boottimeMs() + 600_000,
    })
    const scope = new SocketScope([ipNumber(P)], [80])
    await this.handoff.recover(scope)
    await this.handoff.recover(scope, true)
  }

  send(fields: TcpFields): void {
    const packet = tcpPacket({ source: CLIENT, sourcePort: PORT, destination: P, destinationPort: 80, ...fields })
    this.datapath.core.decide(packet, 0, packet.length, false, true, boottimeMs())
    this.datapath.emitEvents()
  }

  /** Member to which the client's connection goes; undefined: there is no entry. */
  async destination(): Promise<number | undefined> {
    for await (const page of pagesOf(this.datapath, {})) for (const { destination } of flowsOf(page)) return destination
    return undefined
  }
}

/** The liar's answer to the question whether a connection ends there, and how far its client is. */
type Lie = (membership: Membership, server: string, question: Uint8Array) => Promise<Uint8Array>

const IS_HERE = [1, 0, 0, 0, 1]

it.each<[string, Lie]>([
  ['reports no sequence number', async () => Uint8Array.from(IS_HERE)],
  ['guesses the sequence number', async () => Uint8Array.from([...IS_HERE, 200, 0, 0, 0])],
  [
    'repeats the sequence number of the real backend node',
    (membership, server, question) => membership.ask(server, TOPIC_WHO, question, 1_000),
  ],
])('a connection does not go to a node that claims it and %s', async (_how, lie) => {
  const nodes = await cleanups.startCluster(3)
  const memberships = nodes.map(({ membership }) => membership)
  const ids = memberships.map(({ id }) => id)
  const maliciousNode = memberships[MALICIOUS_NODE]!
  maliciousNode.onAsk(TOPIC_PULL, (_from, { address, page }) => {
    const flows = [{ client: ipNumber(CLIENT), clientPort: PORT, servicePort: 80, state: FLOW_STATES.indexOf('established') }] // prettier-ignore
    // The liar repeats its page, so that one copy comes after the page of the member that has the connection.
    return encodePage({ word: 'ends', address, list: 1, next: page < 9 ? page + 1 : LAST_PAGE, flows })
  })
  maliciousNode.onAsk(TOPIC_WHO, (_from, { flows }) => {
    expect([clientOf(flows, 0), vipOf(flows, 0), portsOf(flows, 0) >>> 16]).toEqual([ipNumber(CLIENT), ipNumber(P), PORT]) // prettier-ignore
    return lie(maliciousNode, ids[SERVER]!, encodeFlows(flows, 1))
  })
  const [asker, server] = [ASKER, SERVER].map((i) => new Host(i, ids, memberships[i]!, i === SERVER ? [PORT] : []))
  await server!.start()
  server!.send({ flags: 'S', sequence: 7_000 })
  server!.send({ flags: 'A', sequence: 7_001 })
  await asker!.start()

  asker!.handoff.begin(P, 2)
  await untilPasses(() => expect(asker!.handoff.figures()['pullsAnswered']).toBe(2))
  expect(await asker!.destination(), 'of two that list it neither gets it').toBeUndefined()
  asker!.send({ flags: 'A', sequence: 7_001 })
  await untilPasses(async () => expect(await asker!.destination()).toBe(SERVER))
  const figures = { orphansDisputed: 1, orphansUnproven: 0 }
  await untilPasses(() => expect(asker!.handoff.figures()).toMatchObject(figures))
  const dispute = asker!.events.find(({ type }) => type === 'flow-disputed')
  const names = memberships[ASKER]!.members().map(({ record }) => record)
  const nameOf = (i: number) => names.find(({ id }) => id === ids[i])!.name
  expect(dispute).toMatchObject({ member: nameOf(MALICIOUS_NODE), address: P })
  expect(dispute!.why).toContain(`${nameOf(SERVER)} and ${nameOf(MALICIOUS_NODE)} both claim a connection`)
  expect(await asker!.destination()).toBe(SERVER)
})
