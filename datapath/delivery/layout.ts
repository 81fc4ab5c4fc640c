/**
 * Constants and offsets of ../kernel/programs/include/delivery-layout.h and translations.h; a test compares them with
 * the C definitions.
 */

export const DELIVERY_LAYOUT = 1
export const SECOND_SHIFT = 30

export const NAT_UDP = 0x01
export const NAT_ALIAS = 0x02
export const NAT_POINTER = 0x04
export const NAT_KEPT = 0x08
export const NAT_OPEN = 0x20
export const NAT_CLOSED = 0xc0
export const NAT_WAYS = 8
export const UDP_SECONDS = 300
export const OPEN_SECONDS = 10_800

export const SEEN_REACHED = 1
export const SEEN_ANSWERED = 2
export const SEEN_REFUSED = 4

export const DELIVERY_SERVICES = 128
export const PROBE_PORTS = 16

/** The values of `enum entrance`, in the same order. */
export const ENTRANCES = ['clients', 'arrival', 'device', 'uplink'] as const

export const TRANSLATION = { destination: 0, other_port: 4, flags: 6, seen: 8, bytes: 16 } as const
export const NAT_BUCKET = { keys: 0, entries: 64, bytes: 192 } as const
export const LINK = { ifindex: 0, mac: 4, bytes: 12 } as const
export const ROUTE = {
  sample: 0,
  client: 8,
  destination: 24,
  arrival: 40,
  seen: 44,
  is_fixed: 45,
  entrance: 46,
  keeps_alias: 47,
  bytes: 48,
} as const
export const FAMILY = { own: 0, own_number: 16, mss: 20, translates: 22, link: 24, bytes: 36 } as const
export const PROBE = { client: 0, service_port: 4, first_port: 6, ifindex: 8, seen: 12, bytes: 28 } as const
export const DELIVERY = {
  layout: 0,
  is_active: 4,
  seed: 8,
  bucket_shift: 12,
  now: 16,
  has_fallback: 20,
  displaced_at: 24,
  outbound_at: 28,
  device_until_ns: 32,
  families: 40,
  uplink: 112,
  device: 124,
  wgIngress: 136,
  probe: 148,
  link_count: 176,
  links: 184,
  routes: 952,
  services: 25_528,
  bytes: 156_600,
} as const

/** Converts CLOCK_BOOTTIME milliseconds to the eBPF programs' time unit (2^30 ns, about one second). */
export function secondsOf(boottimeMs: number): number {
  return Math.floor((boottimeMs * 1e6) / 2 ** SECOND_SHIFT)
}
