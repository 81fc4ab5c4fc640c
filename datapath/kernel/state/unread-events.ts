/** Looks ahead in the ring buffer of flow events, without applying them (kernel-events.ts). */
import type { Mapping } from '../loader/bpf-maps.ts'
import { EVENT, EVENT_TYPES, EVENTS, KEY, SHARED } from './layout.ts'

export function countUnread({ words }: Mapping): number {
  return Math.min(EVENTS, (Atomics.load(words, SHARED.written / 4) - words[SHARED.read / 4]!) >>> 0)
}

/** True if an unread event reports that a SYN has replaced this TCP flow. */
export function hasUnreadSyn(shared: Mapping, client: number, vip: number, ports: number): boolean {
  const { words, view } = shared
  const read = words[SHARED.read / 4]!
  for (let i = countUnread(shared) - 1; i >= 0; i--) {
    const at = SHARED.events + ((read + i) & (EVENTS - 1)) * EVENT.bytes
    if (
      view.getUint32(at + EVENT.key + KEY.clientPort) === ports &&
      view.getUint32(at + EVENT.key + KEY.client) === client &&
      view.getUint32(at + EVENT.key + KEY.vip) === vip &&
      EVENT_TYPES[view.getUint8(at + EVENT.kind)] === 'syn'
    )
      return true
  }
  return false
}
