/** A fake `Membership` that a test controls and that records its calls. */
import type {
  RpcHandler,
  ForgottenMember,
  LoadReport,
  Member,
  Membership,
  MembershipEvent,
  OwnRecord,
  Setting,
  ObservedAddress,
} from '../../gossip/types.ts'
import type { Topic } from '../../gossip/topic.ts'
import { FakeAsks, reading } from './fake-asks.ts'
import { memberOf } from './members.ts'

export class FakeMembership implements Membership {
  readonly id: string
  list: Member[]
  isStalled = false
  exchangeAgeMs = 10
  record: OwnRecord[] = []
  loads: LoadReport[] = []
  found: string[] = []
  asked = 0
  /** Questions between members: what was asked, and how to answer. */
  readonly asks: FakeAsks
  /** Addresses at which members are seen, by id. */
  readonly sights = new Map<string, ObservedAddress>()
  /** Members that were forgotten, and could be recalled. */
  dismissed: Member[] = []
  /** Settings of the cluster. */
  written: Setting[] = []
  readonly #settingListeners = new Set<(setting: Setting) => void>()
  #version = 1

  /** @param list the members; the first is this node */
  constructor(list: Member[] = [memberOf('h1', {}, { self: true }), memberOf('h2')]) {
    this.list = list
    this.id = list[0]!.record.id
    this.asks = new FakeAsks(this.id)
  }

  /** Replaces the members, as if something had happened to them. */
  change(list: Member[]): void {
    this.list = list
    this.#version++
  }

  members(): Member[] {
    this.asked++
    return structuredClone(this.list)
  }

  version(): number {
    return this.#version
  }

  isStale(): boolean {
    return this.isStalled
  }

  lastExchangeAgeMs(): number {
    return this.exchangeAgeMs
  }

  setRecord(record: OwnRecord): void {
    this.record.push(record)
    this.change(
      this.list.map((member) => (member.self ? { ...member, record: { ...member.record, ...record } } : member)),
    )
  }

  setLoad(report: LoadReport): void {
    this.loads.push(report)
  }

  discovered(address: string): void {
    this.found.push(address)
  }

  forget(id: string): boolean {
    const gone = this.list.find(({ record, status }) => record.id === id && status !== 'alive' && status !== 'suspect')
    if (gone === undefined) return false
    this.dismissed.push(gone)
    this.change(this.list.filter((member) => member !== gone))
    return true
  }

  recall(id: string): boolean {
    const member = this.dismissed.find(({ record }) => record.id === id)
    if (member === undefined || this.list.some(({ record }) => record.id === id)) return false
    this.dismissed = this.dismissed.filter((one) => one !== member)
    this.change([...this.list, member])
    return true
  }

  forgotten(): ForgottenMember[] {
    const signed = { bytes: new Uint8Array(1), signature: new Uint8Array(64) }
    return this.dismissed.map(({ record }) => ({ record, signed }))
  }

  outlive(incarnation: number): void {
    const reborn = (member: Member) => ({ ...member, record: { ...member.record, incarnation: incarnation + 1 } })
    this.change(this.list.map((member) => (member.self ? reborn(member) : member)))
  }

  saved(): Uint8Array[] {
    return []
  }

  settings(): Setting[] {
    return this.written
  }

  writeSetting(name: string, value: Uint8Array): Setting {
    const version = (this.written.find((one) => one.name === name)?.version ?? 0) + 1
    const signed = { bytes: value, signature: new Uint8Array(64) }
    return this.hear({ name, version, writer: this.id, wallMs: 0, value, heardAtMs: 0, signed })
  }

  onSetting(listener: (setting: Setting) => void): () => void {
    this.#settingListeners.add(listener)
    return () => this.#settingListeners.delete(listener)
  }

  /** Takes a setting that was written, here or elsewhere. */
  hear(setting: Setting): Setting {
    this.written = [...this.written.filter(({ name }) => name !== setting.name), setting]
    for (const listener of this.#settingListeners) listener(setting)
    return setting
  }

  ask(id: string, topic: Topic<unknown>, question: Uint8Array): Promise<Uint8Array> {
    return this.asks.askOf(id, topic.name, question)
  }

  onAsk<Question>(topic: Topic<Question>, handler: RpcHandler<Question>): () => void {
    return this.asks.serve(topic.name, reading(topic, handler))
  }

  async start(): Promise<void> {}
  async stop(): Promise<void> {}
  onTick(): () => void {
    return () => undefined
  }

  onEvent(_listener: (event: MembershipEvent) => void): () => void {
    return () => undefined
  }
  setKeys(): void {}
  setAllowList(): void {}
  linksByKey(): number[] {
    return []
  }
  addresses(): { id: string; address: string }[] {
    return []
  }
  async observeAddress(id: string): Promise<ObservedAddress | undefined> {
    return this.sights.get(id)
  }
  /** The id that authenticates at each endpoint. */
  readonly endpoints = new Map<string, string>()
  async identify(endpoint: string): Promise<string | undefined> {
    return this.endpoints.get(endpoint)
  }
  counters(): ReturnType<Membership['counters']> {
    throw new Error('no test asks for them')
  }
}
