/** The flow sync of node a in virtual time, with a real flow table and the scripted peers b and c. */
import { onTestFinished, vi } from 'vitest'
import { FLOW_STATES, type FlowState } from '../../../../../datapath/flows/flow.ts'
import { flowsOf, pagesOf, type FlowPage } from '../../../../../datapath/flows/pages.ts'
import type { FlowsListener } from '../../../../../datapath/flows/transfer.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { member, tableOf } from '../../../../../lab/harness/core-harness.ts'
import { createLogger } from '../../../../../node/base/log.ts'
import { FlowHandoff, type FlowHandoffOptions } from '../../../../../node/features/flows/sync/flow-handoff.ts'
import {
  encodePage,
  LAST_PAGE,
  type HandedFlow,
  type PulledFlows,
} from '../../../../../node/features/flows/sync/flow-messages.ts'
import type { HandoffView } from '../../../../../node/features/flows/sync/handoff-view.ts'
import { ipNumber } from '../../../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../../../system/linux/libc.ts'
import { SocketScope } from '../../../../../system/sockets/local-sockets.ts'
import { FakeDatapath } from '../../../../compliance/fake-datapath.ts'
import { socketsOn } from '../../../../system/sockets/socket-lists.ts'
import { FakeAsks, reading } from '../../../fake-asks.ts'
import { memberOf } from '../../../members.ts'

export const VIP = '10.1.0.101'
export const ADDRESS = ipNumber(VIP)
export const CLIENT = ipNumber('10.9.0.9')
const IDS = ['id-a', 'id-b', 'id-c']
const ROUND_MS = 100

export const PLAIN_VIEW: HandoffView = {
  self: { id: 'id-a', index: 0 },
  indexOf: (id) => (IDS.includes(id) ? { index: IDS.indexOf(id), generation: 1 } : undefined),
  idOf: (index) => IDS[index],
  othersAnnouncing: () => ['id-b'],
  entryNodes: new Map(),
  standbysOf: () => ({ ids: [], daemons: '' }),
  hostOf: () => 'up',
  hasPathReply: () => false,
  hasRebooted: () => false,
  isAnycast: () => false,
  isFloatingIp: () => false,
  isOwn: () => false,
  isOurs: () => false,
  deadVipOwnerOf: () => undefined,
  vipIpv6: () => undefined,
}

export const never = (): Promise<never> => new Promise(() => undefined)
export const refuse = (): Promise<never> => Promise.reject(new Error('not now'))
export const acknowledge = (): Uint8Array => new Uint8Array()

export function flowOf(clientPort: number, state: FlowState = 'established'): HandedFlow {
  return { client: CLIENT, clientPort, servicePort: 80, state: FLOW_STATES.indexOf(state) }
}

export function pageOf(flows: HandedFlow[] = [], changes: Partial<PulledFlows> = {}): Uint8Array {
  return encodePage({ word: 'ends', address: ADDRESS, list: 0, next: LAST_PAGE, flows, ...changes })
}

export class SyncBench {
  readonly asks = new FakeAsks('id-a')
  readonly datapath = new FakeDatapath()
  readonly view = { ...PLAIN_VIEW }
  readonly handoff: FlowHandoff
  /** Reports flows as the datapath does. */
  emit: FlowsListener = () => undefined
  readonly #startMs = Math.floor(boottimeMs())
  readonly now = (): number => this.#startMs + Date.now()
  #requests: { to: string; topic: string; bytes: Uint8Array; atMs: number }[] = []
  #members: Member[] = []
  #version = 0

  static async start(options: Partial<FlowHandoffOptions> = {}): Promise<SyncBench> {
    vi.useFakeTimers({ now: 0, toFake: ['setTimeout', 'clearTimeout', 'Date'] })
    onTestFinished(() => void vi.useRealTimers())
    const scope = new SocketScope([ADDRESS], [80])
    const bench = new SyncBench(scope, options)
    await bench.datapath.open()
    bench.publish(1)
    await bench.handoff.recover(scope)
    return bench
  }

  constructor(scope: SocketScope, options: Partial<FlowHandoffOptions>) {
    this.datapath.transfer.onFlows = (listener) => void (this.emit = listener)
    this.#members = [memberOf('a', {}, { self: true }), memberOf('b'), memberOf('c')]
    for (const id of IDS) this.asks.prepare(id, 'pull', () => pageOf())
    this.handoff = new FlowHandoff({
      membership: { id: 'id-a', members: () => this.#members, version: () => this.#version },
      asking: {
        ask: (to, { name }, bytes) => {
          this.#requests.push({ to: to.slice(3), topic: name, bytes, atMs: Date.now() })
          return this.asks.askOf(to, name, bytes)
        },
        onAsk: (topic, handler) => this.asks.serve(topic.name, reading(topic, handler)),
      },
      datapath: this.datapath,
      sockets: {
        list: async () => socketsOn(VIP, [], this.now()),
        counters: () => ({ lists: 0, fromText: 0, translated: 0, interrupted: 0, ignored: 0, incomplete: 0 }),
        close: () => undefined,
      },
      reachability: { hostOnLink: () => undefined },
      known: [],
      scope: () => scope,
      isService: (_protocol, port) => port === 80,
      speaksUdp: () => true,
      view: () => this.view,
      isAnyUndecided: () => false,
      log: createLogger({ level: 'silent', format: 'json' }, { write: () => undefined }),
      record: () => undefined,
      now: this.now,
      ...options,
    })
  }

  /** Sets the generation of all peers. */
  publish(generation: number): void {
    this.view.indexOf = (id) => (IDS.includes(id) ? { index: IDS.indexOf(id), generation } : undefined)
    this.datapath.publish({
      version: generation,
      self: 0,
      members: IDS.map((id, i) => member(id, `10.1.0.${i + 1}`, i === 0 ? { mode: 'self' } : { generation })),
      addresses: [{ address: ADDRESS, role: 'announcer', flowMisses: { do: 'ask' } }],
      services: ([6, 17] as const).map((protocol) => ({ protocol, port: 80, table: 0 })),
      tables: [tableOf({ localLimit: 1_000 })],
      leaseUntilMs: Infinity,
    })
  }

  set(name: string, status: Member['status'] | 'forgotten', record: Partial<Member['record']> = {}): void {
    const others = this.#members.filter((one) => one.record.name !== name)
    this.#members = status === 'forgotten' ? others : [...others, memberOf(name, record, { status })]
    this.#version++
  }

  /** Runs control loop rounds. */
  async pass(ms = 0): Promise<void> {
    let leftMs = ms
    do {
      this.handoff.tick()
      await vi.advanceTimersByTimeAsync(Math.min(leftMs, ROUND_MS))
      leftMs -= ROUND_MS
    } while (leftMs > 0)
  }

  /** Returns the requests of a topic since the last call. */
  sent(topic: string): { to: string; bytes: Uint8Array; atMs: number }[] {
    return this.#requests.splice(0).filter((one) => one.topic === topic)
  }

  /** Returns the entries as "PORT NODE STATE". */
  async flows(): Promise<string[]> {
    const pages: FlowPage[] = []
    for await (const page of pagesOf(this.datapath, {})) pages.push(page)
    return pages
      .flatMap(flowsOf)
      .map((one) => `${one.clientPort} ${'abc'[one.destination]} ${one.state}`)
      .toSorted()
  }
}
