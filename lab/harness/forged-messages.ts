/**
 * Generates the well-formed but false messages that a compromised node could send. It changes fields, inflates lists or
 * mixes them with those of other messages, and re-signs records and accusations with the node's key or the keys of fake
 * members. The code depends only on message structure, so it keeps working when the protocol changes.
 */
import { accuse, isGenuine, type Accusation } from '../../gossip/members/accusations.ts'
import { isSignedBy, parseRecord, signRecord, type SignedRecord } from '../../gossip/members/member-record.ts'
import { verifySignature, type Signer } from '../../gossip/members/identity.ts'
import { decodeMessage, encodeMessage, shortId, type Message } from '../../gossip/members/messages.ts'
import type { Random } from '../simulate/random.ts'
import { below, pick } from './mutations.ts'

/** Member that lies: whom it knows, and in whose name it can sign. */
export interface MaliciousNode {
  own: Signer
  /** Fake identities. No peer knows them, but their signatures are valid. */
  invented: readonly Signer[]
  /** Ids of everybody whom a lie may be about: members, itself, the invented, the departed. */
  ids: readonly string[]
  nowMs: number
}

/** Place whose value can be replaced: `holder[key]`. */
interface Slot {
  holder: Record<string, unknown> | unknown[]
  key: string | number
}

const SLOTS_MAX = 2_000
const COPIES_MAX = 300
const WORDS = [
  'alive',
  'suspect',
  'dead',
  'left',
  'silent',
  'refused',
  'daemon-only',
  '',
  'x'.repeat(200),
  '\0',
  '__proto__',
]
const TYPES = ['ping', 'ack', 'ping-req', 'relayed-ack', 'nack', 'push']
const EDGES = [
  0,
  1,
  -1,
  0.5,
  2 ** 31,
  2 ** 32,
  2 ** 47,
  2 ** 48 - 1,
  2 ** 48,
  2 ** 53 - 1,
  1e308,
  NaN,
  Infinity,
  -Infinity,
]

/** A lie made of `message`, which is changed, and parts of `other`; undefined if no codec could say it. */
export function forgeMessage(
  message: Message,
  other: Message,
  maliciousNode: MaliciousNode,
  random: Random,
): Uint8Array | undefined {
  const root: Record<string, unknown> = { message, other }
  for (let n = 1 + below(random, 4); n > 0; n--) {
    const act = random()
    if (act < 0.1) (message as Record<string, unknown>)['type'] = pick(random, TYPES)
    else if (act < 0.45) signAgain(root, maliciousNode, random)
    else changeOne(slotsOf(root['message'], root, 'message'), slotsOf(other, root, 'other'), maliciousNode, random)
  }
  try {
    return encodeMessage(root['message'] as Message)
  } catch {
    return undefined
  }
}

/** Whether others can tell that a frame's sender lies: it is no message, or has a wrong signature. They cut such a sender off. */
export function isExposed(frame: Uint8Array): boolean {
  const decoded = decodeMessage(frame)
  if (!decoded.ok) return true
  return slotsOf(decoded.message, { decoded }, 'message').some((slot) => {
    const value = get(slot)
    if (!isSigned(value)) return false
    if (!('bytes' in value)) return !isGenuine(value as Accusation, verifySignature)
    const record = parseRecord((value as SignedRecord).bytes)
    return record.ok && !isSignedBy(record.parsed.record.id, value as SignedRecord, verifySignature)
  })
}

function slotsOf(value: unknown, holder: Record<string, unknown>, key: string): Slot[] {
  const slots: Slot[] = []
  const visit = (at: Slot, item: unknown): void => {
    if (slots.length >= SLOTS_MAX) return
    slots.push(at)
    if (typeof item !== 'object' || item === null || item instanceof Uint8Array) return
    const inside = item as Record<string, unknown>
    if (Array.isArray(item)) item.forEach((one, i) => visit({ holder: item, key: i }, one))
    else for (const name of Object.keys(item)) visit({ holder: inside, key: name }, inside[name])
  }
  visit({ holder, key }, value)
  // The message itself is no slot.
  return slots.slice(1)
}

function get({ holder, key }: Slot): unknown {
  return (holder as Record<string, unknown>)[key]
}

function put({ holder, key }: Slot, value: unknown): void {
  if (!Object.isFrozen(holder)) (holder as Record<string, unknown>)[key] = value
}

function changeOne(
  slots: readonly Slot[],
  others: readonly Slot[],
  maliciousNode: MaliciousNode,
  random: Random,
): void {
  if (slots.length === 0) return
  const slot = pick(random, slots)
  const value = get(slot)
  if (random() < 0.15) {
    const namesake = others.filter(({ key }) => key === slot.key)
    if (namesake.length > 0) return put(slot, get(pick(random, namesake)))
  }
  put(slot, slot.key === 'key' ? shortId(pick(random, maliciousNode.ids)) : changed(value, maliciousNode, random))
}

function changed(value: unknown, maliciousNode: MaliciousNode, random: Random): unknown {
  if (typeof value === 'number') return random() < 0.5 ? value + pick(random, [-1, 1, 2, 1_000]) : pick(random, EDGES)
  if (typeof value === 'boolean') return !value
  if (typeof value === 'string') return changedText(value, maliciousNode, random)
  if (value instanceof Uint8Array) return changedBytes(value, random)
  if (Array.isArray(value)) return changedList(value, random)
  return value === null || value === undefined ? pick(random, WORDS) : value
}

function changedText(text: string, { ids }: MaliciousNode, random: Random): string {
  const id = pick(random, ids)
  if (text.length === id.length) return id
  // Digests name a member by the end of its id.
  const isKey = ids.some((one) => one.endsWith(text)) && text.length > 4
  return isKey ? id.slice(-text.length) : pick(random, WORDS)
}

function changedBytes(bytes: Uint8Array, random: Random): Uint8Array {
  // `slice` of a Buffer is no copy.
  const copy = Uint8Array.from(bytes.subarray(0, random() < 0.3 ? below(random, bytes.length + 1) : bytes.length))
  if (copy.length > 0) copy[below(random, copy.length)]! ^= 1 << below(random, 8)
  return copy
}

function changedList(list: readonly unknown[], random: Random): unknown[] {
  const item = list[below(random, list.length)]
  const act = random()
  if (item === undefined || act < 0.2) return []
  if (act < 0.4) return list.toReversed()
  const copies = 1 + below(random, random() < 0.3 ? COPIES_MAX : 4)
  // Each copy goes a step further: what is new about the first must not be new about all.
  const more = Array.from({ length: copies }, (_, i) => (act < 0.6 ? item : steppedUp(item, i + 1)))
  return [...list, ...more]
}

function steppedUp(item: unknown, by: number): unknown {
  if (typeof item !== 'object' || item === null || item instanceof Uint8Array) return item
  const entries = Object.entries(item).map(([key, value]) => [key, typeof value === 'number' ? value + by : value])
  return Array.isArray(item) ? entries.map(([, value]) => value as unknown) : (Object.fromEntries(entries) as unknown)
}

const VIPS = ['10.1.0.101', '2001:db8::101']

// -- signatures ------------------------------------------------------------------------------------------------------

/** Modifies a record or accusation and, if possible, re-signs it as the malicious node or as a fake identity. */
function signAgain(root: Record<string, unknown>, maliciousNode: MaliciousNode, random: Random): void {
  const signed = slotsOf(root['message'], root, 'message').filter((slot) => isSigned(get(slot)))
  if (signed.length === 0) return
  const slot = pick(random, signed)
  const value = get(slot) as { bytes?: Uint8Array; accused?: string; incarnation?: number }
  const signer = random() < 0.6 ? maliciousNode.own : pick(random, maliciousNode.invented)
  put(
    slot,
    value.bytes instanceof Uint8Array
      ? record(value.bytes, signer, maliciousNode, random)
      : accusation(value, signer, maliciousNode, random),
  )
}

function isSigned(value: unknown): value is { signature: unknown } {
  return typeof value === 'object' && value !== null && 'signature' in value
}

function record(bytes: Uint8Array, signer: Signer, { ids }: MaliciousNode, random: Random): unknown {
  const verdict = parseRecord(bytes)
  if (!verdict.ok) return { bytes, signature: signer.sign(bytes) }
  const { record, version, left } = verdict.parsed
  const told = {
    record: {
      ...record,
      // With somebody else's id the signature is wrong, and nobody may believe it.
      id: random() < 0.8 ? signer.id : pick(random, ids),
      incarnation: pick(random, [record.incarnation, record.incarnation + 1, 1, 2 ** 48 - 2, 2 ** 48]),
      name: pick(random, [record.name, 'somebody-else', `n${below(random, 1_000)}`]),
      homes: random() < 0.2 ? [pick(random, VIPS)] : record.homes,
      announces: random() < 0.2 ? [{ address: pick(random, VIPS), epoch: 2 ** 47 }] : record.announces,
    },
    version: pick(random, [version, version + 1, 2 ** 48 - 1]),
    left: random() < 0.1 ? !left : left,
  }
  try {
    return signRecord(told, signer)
  } catch {
    return { bytes, signature: signer.sign(bytes) }
  }
}

function accusation(
  old: { accused?: string; incarnation?: number },
  signer: Signer,
  { ids, nowMs }: MaliciousNode,
  random: Random,
): unknown {
  const accused = {
    id: random() < 0.5 ? pick(random, ids) : (old.accused ?? pick(random, ids)),
    incarnation: (old.incarnation ?? 1) + pick(random, [0, 0, 0, 1, 2]),
  }
  const said = accuse(accused, pick(random, [1, 1, 2, 2 ** 40]), pick(random, ['silent', 'refused']), nowMs, signer)
  return random() < 0.9 ? said : { ...said, accuser: pick(random, ids) }
}
