/**
 * Reads the `delivery` map of layout 1, in which all services on a port share their routes. The other delivery maps
 * have not changed, so the programs of both layouts share the translation table during an upgrade. The old map is never
 * written: if the daemon dies before it has replaced the programs, the next daemon migrates again.
 */
import { Mapping, type MapMemory } from '../kernel/loader/bpf-maps.ts'
import type { AttachedMap } from '../kernel/loader/program-info.ts'
import { ANY_ADDRESS } from '../rules/service-index.ts'
import type { SnapshotService } from '../snapshot.ts'
import { DELIVERY, DELIVERY_LAYOUT, DELIVERY_LINKS, LINK, ROUTE } from './layout.generated.ts'
import { entryOf } from './service-slots.ts'

/** All fields before `links` that layout 1 has are at the same offsets as in `DELIVERY`. */
export const DELIVERY_1 = { links: 184, routes: 952, ports: 25_528, bytes: 156_600 } as const
const PORTS = 65_536

/** Returns the layout of a `delivery` map, or undefined if this version cannot read it. */
export function layoutOf({ fd, valueBytes }: AttachedMap): number | undefined {
  const state = new Mapping(fd, 4)
  const layout = state.view.getUint32(DELIVERY.layout, true)
  state.close()
  const bytes = layout === DELIVERY_LAYOUT ? DELIVERY.bytes : layout === 1 ? DELIVERY_1.bytes : undefined
  return valueBytes === bytes ? layout : undefined
}

/** Fills a new map from a map of layout 1. Returns the old ports and their slots, which apply to all addresses. */
export function migrate(old: MapMemory, state: MapMemory): SnapshotService[] {
  const copy = (from: number, to: number, bytes: number): void =>
    state.bytes.set(old.bytes.subarray(from, from + bytes), to)
  copy(DELIVERY.isActive, DELIVERY.isActive, DELIVERY.jiffy - DELIVERY.isActive)
  copy(DELIVERY.displacedAt, DELIVERY.displacedAt, DELIVERY.probe - DELIVERY.displacedAt)
  copy(DELIVERY.linkCount, DELIVERY.linkCount, 4)
  copy(DELIVERY_1.links, DELIVERY.links, DELIVERY_LINKS * LINK.bytes)
  // The samples are cleared, because the new programs would not record their outcome.
  copy(DELIVERY_1.routes, DELIVERY.routes, DELIVERY_1.ports - DELIVERY_1.routes)
  for (let at = 0; at < DELIVERY_1.ports - DELIVERY_1.routes; at += ROUTE.bytes) {
    state.view.setBigUint64(DELIVERY.routes + at + ROUTE.sample, 0n)
  }
  return (['tcp', 'udp'] as const).flatMap((protocol, isUdp) => {
    const entries: SnapshotService[] = []
    for (let port = 0; port < PORTS; port++) {
      // The table is indexed by the port in network byte order.
      const slot = old.bytes[DELIVERY_1.ports + isUdp * PORTS + (((port & 0xff) << 8) | (port >> 8))]!
      const last = entries.at(-1)
      if (last?.slot === slot && last.lastPort === port - 1) last.lastPort = port
      else if (slot !== 0) entries.push(entryOf(protocol, port, port, ANY_ADDRESS, slot))
    }
    return entries
  })
}

/**
 * Copies the times that turn on translation table lookups. The old programs still open flows that need these lookups
 * until they are replaced.
 */
export function catchUp(old: MapMemory, state: MapMemory): void {
  for (const field of [DELIVERY.displacedAt, DELIVERY.outboundAt]) {
    state.words[field / 4] = Math.max(state.words[field / 4]!, old.words[field / 4]!)
  }
}
