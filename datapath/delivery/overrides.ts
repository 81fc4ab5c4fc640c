/** Writes the `overrides` map (delivery-layout.h), which selects the address at which the firewall sees a client. */
import { ipBytes, ipNumber } from '../../system/ip/ip-text.ts'
import { Entries, HashMap } from '../kernel/loader/bpf-maps.ts'
import { OVERRIDE_ANCHOR, OVERRIDE_BLOCKED, OVERRIDE_KEEP, OVERRIDE_KEY, OVERRIDES_MAX } from './layout.generated.ts'

const VALUES = {
  none: 0,
  keep: OVERRIDE_KEEP,
  anchor: OVERRIDE_ANCHOR,
  'keep-blocked': OVERRIDE_KEEP | OVERRIDE_BLOCKED,
  'anchor-blocked': OVERRIDE_ANCHOR | OVERRIDE_BLOCKED,
}
export type OverrideAction = keyof typeof VALUES

export interface Override {
  ifindex: number
  /** A VIP, or the node IP for all alias addresses. */
  address: string
  slot: number
  /** ADDRESS/LENGTH. The longest matching prefix applies. */
  clients: string
  action: OverrideAction
}

/** Shared by all calls, because native memory is never freed. The value buffer also receives keys. */
const entry = new Entries(1, OVERRIDE_KEY.bytes, OVERRIDE_KEY.bytes)
const map = new HashMap(-1)

/**
 * Replaces the map's entries, also those of an earlier daemon. Longer prefixes are added first and removed last, so that
 * a client whose action stays the same never gets that of an enclosing prefix.
 * @returns false if the map or the kernel has no space for them
 */
export function writeOverrides(mapFd: number, overrides: readonly Override[]): boolean {
  // New entries are added before the old ones are removed.
  if (overrides.length > OVERRIDES_MAX / 2) return false
  map.use(mapFd)
  // No entry has this key, so the listing starts at the first one.
  entry.keys.bytes.fill(0)
  const stale = new Map<string, Buffer>()
  while (map.findNextKey(entry)) {
    const key = Buffer.from(entry.values.bytes.subarray(0, OVERRIDE_KEY.bytes))
    stale.set(key.toString('hex'), key)
    entry.keys.bytes.set(key)
  }
  const wanted = overrides.map((one) => ({ key: keyOf(one), value: VALUES[one.action] }))
  for (const { key, value } of wanted.toSorted((a, b) => shortestFirst(b.key, a.key))) {
    stale.delete(key.toString('hex'))
    entry.keys.bytes.set(key)
    entry.values.view.setUint32(0, value, true)
    if (!map.addOne(entry, 0)) return false
  }
  return [...stale.values()].toSorted(shortestFirst).every((key) => {
    entry.keys.bytes.set(key)
    return map.removeOne(entry, 0)
  })
}

function shortestFirst(a: Buffer, b: Buffer): number {
  return a.readUInt32LE(OVERRIDE_KEY.bits) - b.readUInt32LE(OVERRIDE_KEY.bits)
}

function keyOf({ ifindex, address, slot, clients }: Override): Buffer {
  const [base, length] = clients.split('/')
  const key = Buffer.alloc(OVERRIDE_KEY.bytes)
  key.writeUInt32LE(8 * (OVERRIDE_KEY.client - OVERRIDE_KEY.ifindex) + Number(length), OVERRIDE_KEY.bits)
  key.writeUInt32LE(ifindex, OVERRIDE_KEY.ifindex)
  key.writeUInt32BE(ipNumber(address), OVERRIDE_KEY.destination)
  key.writeUInt32LE(slot, OVERRIDE_KEY.slot)
  key.set(ipBytes(base!), OVERRIDE_KEY.client)
  return key
}
