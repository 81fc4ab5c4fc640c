/**
 * Assigns slots, and writes the list in which the delivery programs find a packet's slot (own-services.h). A slot stands
 * for one port or port range of one service, at all of the service's addresses. It indexes the service's delivery
 * methods and its number in the request meter. Attached programs and open connections use the slots, so a port keeps
 * its slot across reloads and daemon restarts.
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import type { MapMemory } from '../kernel/loader/bpf-maps.ts'
import { CELL, CELL_RANGES, RANGE, SERVICE, SERVICE_SLOTS, SORTED_LIST } from '../kernel/state/layout.ts'
import { listOf } from '../kernel/state/service-writer.ts'
import { groupOf } from '../kernel/state/sorted-lists.ts'
import type { NodePort } from '../linux/node-ports.ts'
import { ANY_ADDRESS, ServiceIndex } from '../rules/service-index.ts'
import type { SnapshotService } from '../snapshot.ts'
import { Gate, type GateSettings } from './gates.ts'
import { DELIVERY, ROUTE } from './layout.generated.ts'
import { hasSample, Route, routeAt, SLOT_ROUTES } from './routes.ts'

type Protocol = NodePort['protocol']

/**
 * Size of the `cells` map, 512 KiB. Each half holds a list, and the 8,192 frontends that a configuration may have take
 * 10,244 cells.
 */
export const CELLS = 32_768
const PROTOCOLS = { tcp: PROTOCOL_TCP, udp: PROTOCOL_UDP } as const
/** The slots that all further ports of a protocol share once the lower slots are taken. */
const SHARED_SLOTS = { tcp: SERVICE_SLOTS - 2, udp: SERVICE_SLOTS - 1 } as const

export function isSharedSlot(slot: number): boolean {
  return slot >= SHARED_SLOTS.tcp
}

/** One port or port range of a service. */
export interface ServicePort extends NodePort {
  /** The service's addresses, as in `SnapshotService`. Absent for all addresses. */
  addresses?: readonly number[]
  gate?: GateSettings
}

export class ServiceSlots {
  readonly #state: MapMemory
  readonly #cells: MapMemory
  #index = new ServiceIndex([])
  #used = new Map<number, Protocol>()
  /** Free slots, in the order in which they are assigned: the slot that has been free the longest comes first. */
  readonly #free = new Set<number>()
  /** Created on demand, because most services of a large cluster are idle on any one node. */
  readonly #routes = new Map<number, Route[]>()
  /** The settings of the gates whose new target port is withheld. */
  readonly #withheld = new Map<number, GateSettings>()
  /**
   * Called by `assign` when `slotOf` has the new slots, but the programs do not yet use them. If it returns false, each
   * gate keeps its target port until `releaseTargets`.
   */
  prepare = (): boolean => true

  /**
   * @param state the `delivery` map
   * @param cells the `cells` map, which may hold the list of the previous daemon
   */
  constructor(state: MapMemory, cells: MapMemory) {
    this.#state = state
    this.#cells = cells
    this.#adopt(readLists(cells.view, state.view.getUint32(DELIVERY.services, true)))
    const highest = Math.max(0, ...this.#used.keys().filter((slot) => !isSharedSlot(slot)))
    for (let i = 0; i < SHARED_SLOTS.tcp - 1; i++) {
      const slot = 1 + ((highest + i) % (SHARED_SLOTS.tcp - 1))
      if (!this.#used.has(slot)) this.#free.add(slot)
    }
  }

  /**
   * Replaces the services, and returns the slot of each port. Earlier ports get the free slots first. A new slot starts
   * with the delivery methods that applied to its port before.
   * @param ports must not overlap at the same address
   */
  assign(ports: readonly ServicePort[]): number[] {
    const before = ports.map((port) => this.#entryBefore(port))
    const slots = ports.map(() => 0)
    const unclaimed = new Set(this.#used.keys().filter((slot) => !isSharedSlot(slot)))
    // Of the ports that had the same slot, an unchanged one keeps it.
    for (const mustBeSame of [true, false]) {
      for (const [i, entry] of before.entries()) {
        if (entry === undefined || (mustBeSame && !isSame(entry, ports[i]!))) continue
        if (unclaimed.delete(entry.slot!)) slots[i] = entry.slot!
      }
    }
    for (const slot of unclaimed) this.#free.add(slot)
    const methods = before.map((entry, i) => (slots[i] === 0 && entry ? this.#methodsOf(entry.slot!) : undefined))
    for (const [i, { protocol }] of ports.entries()) {
      if (slots[i] !== 0) continue
      const [slot = SHARED_SLOTS[protocol]] = this.#free
      slots[i] = slot
      if (this.#free.delete(slot)) this.#reset(slot, methods[i])
    }
    this.#adopt(
      ports.flatMap(({ protocol, port, last = port, addresses = [ANY_ADDRESS] }, i) =>
        addresses.map((address) => entryOf(protocol, port, last, address, slots[i]!)),
      ),
    )
    const isPrepared = this.prepare()
    this.#withheld.clear()
    for (const [i, slot] of slots.entries()) if (!isSharedSlot(slot)) this.#configure(slot, ports[i]!.gate, isPrepared)
    this.#write()
    return slots
  }

  #configure(slot: number, settings: GateSettings | undefined, isPrepared: boolean): void {
    const gate = this.gateOf(slot)
    if (isPrepared || settings?.targetPort === undefined) return gate.configure(settings)
    this.#withheld.set(slot, settings)
    gate.configure({ ...settings, targetPort: gate.targetPort })
  }

  releaseTargets(): void {
    for (const [slot, settings] of this.#withheld) this.gateOf(slot).configure(settings)
    this.#withheld.clear()
  }

  gateOf(slot: number): Gate {
    return new Gate(this.#state, slot)
  }

  /** Returns the slot of a port at an address, or 0 if it is not a service port. */
  slotOf({ protocol, port }: NodePort, address = ANY_ADDRESS): number {
    return this.#index.find(PROTOCOLS[protocol], port, address)?.slot ?? 0
  }

  /** Returns the routes of a slot; the same objects until the next `assign`. */
  routesOf(slot: number): readonly Route[] {
    const protocol = this.#used.get(slot)
    if (protocol === undefined) return []
    const routes =
      this.#routes.get(slot) ??
      [false, true].flatMap((isIpv6) =>
        [false, true].map((isTunnelled) => new Route(this.#state, slot, protocol, isIpv6, isTunnelled)),
      )
    this.#routes.set(slot, routes)
    return routes
  }

  /** Returns the routes of all slots that have a sample. */
  sampledRoutes(): Route[] {
    const routes = []
    for (const slot of this.#used.keys()) if (hasSample(this.#state, slot)) routes.push(...this.routesOf(slot))
    return routes
  }

  /** Returns the current entry that a port's packets match, preferably at one of the port's own addresses. */
  #entryBefore({ protocol, port, addresses = [ANY_ADDRESS] }: ServicePort): SnapshotService | undefined {
    const found = addresses.flatMap((address) => this.#index.find(PROTOCOLS[protocol], port, address) ?? [])
    return found.find(({ address }) => address !== ANY_ADDRESS) ?? found[0]
  }

  #methodsOf(slot: number): Uint8Array {
    return this.#state.bytes.slice(routeAt(slot), routeAt(slot + 1))
  }

  #reset(slot: number, methods: Uint8Array | undefined): void {
    const { bytes } = this.#state
    bytes.fill(0, routeAt(slot), routeAt(slot + 1))
    this.gateOf(slot).clear()
    if (methods === undefined) return
    for (let index = 0; index < SLOT_ROUTES; index++) {
      for (const field of [ROUTE.entrance, ROUTE.keepsAlias]) {
        bytes[routeAt(slot, index) + field] = methods[index * ROUTE.bytes + field]!
      }
    }
  }

  #adopt(entries: readonly SnapshotService[]): void {
    this.#index = new ServiceIndex(entries)
    this.#used = new Map(entries.map(({ slot, protocol }) => [slot!, protocol === PROTOCOL_TCP ? 'tcp' : 'udp']))
    this.#routes.clear()
  }

  /** Writes the list beside the current one, so that the programs never see an open connection without a slot. */
  #write(): void {
    const lists = Object.values(PROTOCOLS).map((wanted) =>
      listOf(this.#index.sorted.filter(({ protocol }) => protocol === wanted)),
    )
    const group = groupOf(lists)
    if (group === undefined || group.length >= (CELLS / 2) * CELL.bytes) throw new Error('too many frontends')
    const { words } = this.#state
    const first = words[DELIVERY.services / 4] === 1 ? CELLS / 2 : 1
    this.#cells.bytes.set(group, first * CELL.bytes)
    Atomics.store(words, DELIVERY.services / 4, first)
  }
}

function entryOf(protocol: Protocol, port: number, lastPort: number, address: number, slot: number): SnapshotService {
  return { protocol: PROTOCOLS[protocol], port, lastPort, address, slot, table: 0 }
}

function isSame(entry: SnapshotService, { port, last = port, addresses = [ANY_ADDRESS] }: ServicePort): boolean {
  return entry.port === port && entry.lastPort === last && addresses.includes(entry.address!)
}

/** Reads the TCP and UDP lists that start at cell `first`; see sorted-lists.ts. */
function readLists(view: DataView, first: number): SnapshotService[] {
  if (first === 0) return []
  const u16 = (at: number): number => view.getUint16(at, true)
  return (['tcp', 'udp'] as const).flatMap((protocol, i) => {
    const header = (first + i) * CELL.bytes
    const directory = header + view.getUint32(header + SORTED_LIST.directory, true) * CELL.bytes
    const lastBucket = u16(header + SORTED_LIST.lastBucket)
    const lastRange = directory + lastBucket * RANGE.bytes
    const elements = directory + (Math.floor(lastBucket / CELL_RANGES) + 1) * CELL.bytes
    return Array.from({ length: u16(lastRange + RANGE.first) + u16(lastRange + RANGE.count) }, (_, element) => {
      const at = elements + element * CELL.bytes
      const address = view.getUint32(at + SERVICE.address, true)
      return entryOf(protocol, u16(at + SERVICE.port), u16(at + SERVICE.lastPort), address, u16(at + SERVICE.slot))
    })
  })
}
