/** A cluster of `Bans` in one process, connected by fake RPC. Tests run it in virtual time. */
import { vi } from 'vitest'
import { GossipError } from '../../../../gossip/errors.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Member, MemberRecord, MembershipEvent } from '../../../../gossip/types.ts'
import type { Ban } from '../../../../node/features/access/ban-list.ts'
import { Bans } from '../../../../node/features/access/bans.ts'
import type { RecordedEvent } from '../../../../node/base/event-log.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import { reading, type BytesHandler } from '../../fake-asks.ts'
import { memberOf } from '../../members.ts'

export interface BanNode {
  bans: Bans
  /** Every list that was passed to the datapath. */
  enforced: (readonly string[])[]
  events: RecordedEvent[]
  warnings: Warnings
}

const LATENCY_MS = 2

export class BanCluster {
  members: Member[] = []
  readonly nodes = new Map<string, BanNode>()
  readonly requests: { to: string; topic: string; bytes: number }[] = []
  /** Names of the nodes that cannot send or receive. */
  readonly isolated = new Set<string>()
  readonly #handlers = new Map<string, BytesHandler>()
  readonly #listeners = new Set<(event: MembershipEvent) => void>()
  readonly #saved = new Map<string, Ban[]>()

  constructor(size: number) {
    const names = Array.from({ length: size }, (_, index) => `h${index + 1}`)
    for (const name of names) this.setMember(name)
    for (const name of names) this.start(name)
  }

  /** Adds or replaces a member, and notifies all nodes. */
  setMember(name: string, record: Partial<MemberRecord> = {}, status: Member['status'] = 'alive', isOlder = false) {
    const member = memberOf(name, { id: name, ...(!isOlder && { offers: new Uint8Array() }), ...record }, { status })
    this.members = [...this.members.filter((one) => one.record.id !== name), member]
    for (const listener of this.#listeners) listener({ type: 'facts', member })
  }

  /** Starts a node. Its monotonic clock and its wall clock differ from those of all other nodes. */
  start(name: string): BanNode {
    const offsetMs = Number(name.slice(1)) * 86_400_000
    const rest = { enforced: [] as BanNode['enforced'], events: [] as RecordedEvent[], warnings: new Warnings() }
    const bans = new Bans({
      membership: {
        id: name,
        members: () => this.members,
        onEvent: (listener) => {
          this.#listeners.add(listener)
          return () => this.#listeners.delete(listener)
        },
        ask: (to, topic, request) => this.ask(name, to, topic, request),
        onAsk: (topic, handler) => {
          this.#handlers.set(`${name} ${topic.name}`, reading(topic, handler))
          return () => this.#handlers.delete(`${name} ${topic.name}`)
        },
      },
      name,
      file: {
        load: () => [this.#saved.get(name) ?? []],
        save: async (entries) => void this.#saved.set(name, [...entries]),
      },
      enforce: (blocks) => rest.enforced.push(blocks),
      emit: (event) => rest.events.push(event),
      log: { warn: () => undefined },
      warnings: rest.warnings,
      now: () => performance.now() + offsetMs,
      wall: () => Date.now() - offsetMs,
    })
    this.nodes.set(name, { bans, ...rest })
    return this.node(name)
  }

  node(name: string): BanNode {
    return this.nodes.get(name)!
  }

  async ask(from: string, to: string, topic: Topic<unknown>, request: Uint8Array): Promise<Uint8Array> {
    this.requests.push({ to, topic: topic.name, bytes: request.length })
    await new Promise((resolve) => setTimeout(resolve, LATENCY_MS))
    const handler = this.#handlers.get(`${to} ${topic.name}`)
    if (handler === undefined || this.isolated.has(from) || this.isolated.has(to)) {
      throw new GossipError('E_ASK_UNREACHABLE', 'no connection', 'wait')
    }
    const response = await handler(from, request)
    if (request.length > topic.questionBytes || response.length > topic.answerBytes) throw new Error('oversized')
    return response
  }

  /** Advances the virtual time. @returns the distinct lists that the datapaths then have */
  async after(ms: number): Promise<string[][]> {
    await vi.advanceTimersByTimeAsync(ms)
    const lists = [...this.nodes.values()].map(({ enforced }) => (enforced.at(-1) ?? []).toSorted())
    return [...new Map(lists.map((list) => [list.join(), list])).values()]
  }

  async close(): Promise<void> {
    for (const { bans } of this.nodes.values()) await bans.close()
  }
}
