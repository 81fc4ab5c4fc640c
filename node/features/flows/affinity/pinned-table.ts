/**
 * The entry node's side of client pinning, for one affinity table. When a healthy node loses slots, for example
 * because it drains or a peer returns, the clients that still have connections there are pinned to it.
 *
 *     a node loses slots ─▶ keep the old table and ask the node ─▶ apply the new table with the pins
 *                        ─▶ ask again soon, for clients that connected in between ─▶ ask every second until none is left
 */
import { PINNED_MAX, type SnapshotTable } from '../../../../datapath/snapshot.ts'
import { Memo } from '../../../base/memo.ts'
import { HELD_CLIENTS_MAX, type HeldRequest } from './messages.ts'

/** Pauses between the requests after a table change. */
const FOLLOW_UP_MS = [20, 80, 200, 400]
const POLL_MS = 1_000
/** Pause between the requests to a restarting node, which refuses them until it has recovered its flows. */
const RETRY_MS = 200
/** The longest delay of a table change. A busy node, or one that has just restarted, may need over a second. */
export const TIMEOUT_MS = 5_000
/** A node that still forwards loses its pins if it has not responded for this long. That covers a daemon restart. */
const UNRESPONSIVE_MS = 60_000

export interface PinnedTableParts {
  /** Resolves with the node's clients, or with undefined if it does not respond in time. */
  ask: (id: string, request: HeldRequest, timeoutMs: number) => Promise<readonly number[] | undefined>
  /** Requests a call of `apply`. */
  changed: () => void
  nowMs: () => number
}

interface Holder {
  readonly id: string
  index: number
  /** The node's slots in the new table, one bit each. */
  slots: Buffer
  clients: readonly number[]
  /** Whether the old table stays until the node has responded. */
  isAwaited: boolean
  /** Number of follow-up requests so far. */
  step: number
  respondedMs: number
  /** Identifies the pending request or pause, so that a superseded response is ignored. */
  pending: object | undefined
  timer: NodeJS.Timeout | undefined
}

export class PinnedTable {
  readonly #parts: PinnedTableParts
  readonly #holders = new Map<string, Holder>()
  readonly #pins = new Memo<Uint32Array | undefined>()
  readonly #result = new Memo<SnapshotTable>()
  #inherited: ReadonlyMap<string, readonly number[]>
  #services: readonly number[] = []
  #restarting: readonly string[] = []
  #target: Uint16Array | undefined
  #inForce: Pick<SnapshotTable, 'hashTable' | 'settled'> | undefined
  #isChanging = false
  /** Whether all nodes must be asked, because the table has taken over clients. */
  #hasAdopted = false
  #version = 0

  /** @param inherited the previous daemon's `clients` */
  constructor(parts: PinnedTableParts, inherited: ReadonlyMap<string, readonly number[]> = new Map()) {
    this.#parts = parts
    this.#inherited = inherited
  }

  /** The pinned clients, by node id. */
  get clients(): [string, readonly number[]][] {
    return [...this.#holders.values()].flatMap(({ id, clients }) => (clients.length > 0 ? [[id, clients]] : []))
  }

  /**
   * Returns the table to publish.
   * @param services ids of the services that use the table
   * @param nodes the member indices of the nodes that may keep clients, by id
   * @param restarting ids of the nodes whose next daemon may delay a table change
   */
  apply(
    table: SnapshotTable,
    services: readonly number[],
    nodes: ReadonlyMap<string, number>,
    restarting: readonly string[],
  ): SnapshotTable {
    this.#restarting = restarting
    this.#services = services
    this.#follow(table.hashTable, nodes)
    const holders = [...this.#holders.values()]
    const isAwaiting = holders.some(({ isAwaited }) => isAwaited)
    if (this.#isChanging && !isAwaiting) {
      for (const holder of holders.filter(({ step }) => step < FOLLOW_UP_MS.length)) this.#pause(holder, 0)
    }
    this.#isChanging = isAwaiting
    if (!isAwaiting || this.#inForce === undefined) this.#inForce = table
    const { hashTable } = this.#inForce
    const pinned = this.#pins.get([this.#version, table.hashTable], () => pinsOf(holders, table.hashTable))
    return this.#result.get([table, hashTable, pinned], () =>
      pinned === undefined && hashTable === table.hashTable
        ? table
        : { ...table, hashTable, ...(pinned && { pinned }) },
    )
  }

  /** Takes over another table's pins and slots, because a service or VIP moves from that table to this one. */
  adopt(other: PinnedTable): void {
    for (const { id, index, slots, clients, isAwaited } of other.#holders.values()) {
      const holder = this.#holders.get(id) ?? this.#add(id, index, slots)
      holder.slots = Buffer.from(holder.slots.map((bits, i) => bits | slots[i]!))
      holder.clients = [...new Set([...holder.clients, ...clients])].slice(0, HELD_CLIENTS_MAX)
      holder.isAwaited ||= isAwaited
    }
    this.#target ??= other.#target
    this.#inForce ??= other.#inForce
    this.#hasAdopted = true
    this.#version++
  }

  close(): void {
    for (const holder of this.#holders.values()) this.#remove(holder)
  }

  #follow(target: Uint16Array, nodes: ReadonlyMap<string, number>): void {
    for (const holder of this.#holders.values()) if (nodes.get(holder.id) !== holder.index) this.#remove(holder)
    if (target === this.#target && nodes.size === this.#holders.size && !this.#hasAdopted) return
    const isResized = target.length !== this.#target?.length
    this.#target = target
    const slotsOf = slotsByMember(target)
    for (const [id, index] of nodes) {
      const slots = slotsOf(index)
      const known = this.#holders.get(id)
      const hasLost = known !== undefined && (isResized || known.slots.some((bits, i) => bits & ~slots[i]!))
      const holder = known ?? this.#add(id, index, slots)
      holder.slots = slots
      if (known !== undefined && !hasLost && !this.#hasAdopted) continue
      holder.isAwaited ||= hasLost
      holder.step = holder.isAwaited || this.#hasAdopted ? 0 : FOLLOW_UP_MS.length
      holder.respondedMs = this.#parts.nowMs()
      this.#ask(holder)
    }
    this.#hasAdopted = false
  }

  #add(id: string, index: number, slots: Buffer): Holder {
    const clients = this.#inherited.get(id) ?? []
    const idle = { isAwaited: false, step: 0, respondedMs: 0, pending: undefined, timer: undefined }
    const holder = { id, index, slots, clients, ...idle }
    this.#inherited = new Map([...this.#inherited].filter(([other]) => other !== id))
    this.#holders.set(id, holder)
    this.#version++
    return holder
  }

  #remove(holder: Holder): void {
    this.#cancel(holder)
    this.#holders.delete(holder.id)
    this.#version++
  }

  #cancel(holder: Holder): void {
    clearTimeout(holder.timer)
    holder.pending = undefined
  }

  #ask(holder: Holder): void {
    this.#cancel(holder)
    const request = (holder.pending = {
      services: [...this.#services],
      slotCount: this.#target!.length,
      slots: holder.slots.toString('base64'),
      // While the old table applies, any of its clients may still arrive, so a drain must not end.
      pinned: Math.max(holder.clients.length, Number(holder.isAwaited || this.#isChanging)),
    })
    const { ask, nowMs } = this.#parts
    const endMs = nowMs() + TIMEOUT_MS
    const send = async (timeoutMs: number, isFirst = false): Promise<void> => {
      const clients = await ask(holder.id, request, timeoutMs)
      if (holder.pending !== request) return
      const leftMs = clients === undefined && holder.isAwaited ? Math.ceil(endMs - nowMs()) : 0
      // A request fails early if its connection closes, as it does when a stalled node is declared dead.
      if (isFirst && leftMs > 0) void send(leftMs)
      else if (leftMs > RETRY_MS && this.#restarting.includes(holder.id))
        holder.timer = setTimeout(() => void send(leftMs - RETRY_MS), RETRY_MS)
      else this.#receive(holder, clients)
    }
    void send(TIMEOUT_MS, true)
  }

  #receive(holder: Holder, response: readonly number[] | undefined): void {
    const nowMs = this.#parts.nowMs()
    const { clients: before, isAwaited } = holder
    if (response !== undefined) holder.respondedMs = nowMs
    const isGone = nowMs - holder.respondedMs >= UNRESPONSIVE_MS
    const listed = response ?? (isGone ? [] : before)
    // A response refers to the new table, so the old table may still need the pins that it omits.
    const clients = this.#isChanging ? [...new Set([...before, ...listed])].slice(0, HELD_CLIENTS_MAX) : listed
    const hasChanged = clients.length !== before.length || clients.some((hash, i) => hash !== before[i])
    holder.clients = clients
    holder.isAwaited = false
    if (hasChanged) this.#version++
    // A client may connect just before its pin is removed, so a change is followed up too.
    if (hasChanged) holder.step = Math.min(holder.step, FOLLOW_UP_MS.length - 1)
    const isDone = holder.step >= FOLLOW_UP_MS.length && clients.length === 0 && (response !== undefined || isGone)
    if (isDone) this.#cancel(holder)
    else this.#pause(holder, this.#isChanging ? Math.min(holder.step, FOLLOW_UP_MS.length - 2) : holder.step)
    if (hasChanged || isAwaited) this.#parts.changed()
  }

  #pause(holder: Holder, step: number): void {
    this.#cancel(holder)
    holder.step = step + 1
    holder.timer = setTimeout(() => this.#ask(holder), FOLLOW_UP_MS[step] ?? POLL_MS)
  }
}

/** Returns a lookup of a member's slots, one bit each. */
function slotsByMember(table: Uint16Array): (index: number) => Buffer {
  const bitmaps = new Map<number, Buffer>()
  const of = (index: number): Buffer =>
    bitmaps.getOrInsertComputed(index, () => Buffer.alloc(Math.ceil(table.length / 8)))
  for (const [slot, index] of table.entries()) of(index)[slot >>> 3]! |= 1 << (slot & 7)
  return of
}

/**
 * Returns `SnapshotTable.pinned`. If two nodes hold a client, all entry nodes choose the one with the lower id. The node
 * with the client's slot comes last: it answered before it got the slot, and may have just returned with dead sockets.
 */
function pinsOf(holders: readonly Holder[], slots: Uint16Array): Uint32Array | undefined {
  const nodes = new Map<number, number>()
  for (const { index, clients } of holders.toSorted((a, b) => (a.id < b.id ? -1 : 1))) {
    for (const hash of clients) {
      const other = nodes.get(hash)
      if (other === undefined ? nodes.size < PINNED_MAX : other === slots[hash % slots.length]) nodes.set(hash, index)
    }
  }
  if (nodes.size === 0) return undefined
  const hashes = Uint32Array.from(nodes.keys()).toSorted()
  return Uint32Array.from({ length: 2 * hashes.length }, (_, i) =>
    i % 2 ? nodes.get(hashes[i >>> 1]!)! : hashes[i >>> 1]!,
  )
}
