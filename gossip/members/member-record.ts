/**
 * Wire format of a member record: MessagePack bytes with the owner's Ed25519 signature. The bytes are relayed
 * unchanged, so fields unknown to this version survive and the signature stays valid. The signer must match the id in
 * the record, so no member can forge another's record.
 *
 *     signed: "dpr-gossip-facts-1" 00 ‖ bytes
 *     bytes:  map { v: record version, left: boolean, …MemberRecord }
 *
 * IPv6 VIPs are encoded as in ipv6-fields.ts and `unserved` as in unserved-fields.ts. Anycast VIPs and alias addresses
 * appear in `anycast` and `own`, but not in `homes`.
 */
import { isCanonicalIpv6 } from '../../system/ip/ip-text.ts'
import {
  escapeToken,
  isArrayOf,
  isBytes,
  isInteger,
  isIpv4,
  isLabels,
  isMac,
  isNumber,
  isPeerId,
  isRecord,
  isText,
  isVersion,
  isWireguardKey,
  nameOf,
} from '../checks.ts'
import { packValue, unpackValue } from './bounded-msgpack.ts'
import { DNS_FIELD_CHECKS, freezeDnsFields } from './dns-fields.ts'
import { freezeFloatingIps, isFloatingIps } from './floating-ip-fields.ts'
import type { Signer, Verifier } from './identity.ts'
import { joinIpv6, splitIpv6 } from './ipv6-fields.ts'
import { packUnserved, readUnserved, UNSERVED_MAX } from './unserved-fields.ts'
import { isOffers, OFFER_ID_MAX, packOffers } from '../offers.ts'
import { ENCRYPTION_STAGES, SOURCE_ADDRESSES_MAX, SUBNETS_MAX, UNFIT_ADDRESSES_MAX } from '../types.ts'
import type {
  AddressSet,
  Anycast,
  Attachment,
  Claim,
  Encryption,
  MemberRecord,
  OwnAddress,
  ServiceRecord,
  UnservedRecord,
} from '../types.ts'

export interface SignedRecord {
  bytes: Uint8Array
  signature: Uint8Array
}

export interface ParsedRecord {
  record: MemberRecord
  /** Increases with every change within one incarnation. */
  version: number
  /** Whether the member has left gracefully. */
  left: boolean
}

type RecordVerdict = { ok: true; parsed: ParsedRecord } | { ok: false; reason: string }

/**
 * Parses a received record. The returned `signed` is an equal copy that is safe to keep. A process with many nodes may
 * return a cached result.
 */
export type RecordReader = (
  signed: SignedRecord,
) => { ok: true; parsed: ParsedRecord; signed: SignedRecord } | { ok: false; reason: string }

export const readRecord: RecordReader = (signed) => {
  const verdict = parseRecord(signed.bytes)
  if (!verdict.ok) return verdict
  // Copy the bytes. They are views into a received frame and would keep the whole frame in memory.
  return { ...verdict, signed: { bytes: new Uint8Array(signed.bytes), signature: new Uint8Array(signed.signature) } }
}

/** Maximum record size, enough for the maximum number of addresses of each kind. */
export const RECORD_BYTES_MAX = 40_960
export const SIGNATURE_BYTES = 64
const ADDRESSES_MAX = 256
/** Maximum VIPs that a member can claim. */
export const CLAIMS_MAX = ADDRESSES_MAX
/** Maximum VIPs in the cluster. */
const ACCEPTS_MAX = 1_024
const ATTACHMENTS_MAX = 16
/** Maximum node IPs in `own`: one IPv4 and one IPv6 address per interface. */
const OWN_MAX = 2 * ATTACHMENTS_MAX
/** Maximum entries in `services`. Peers reject a longer list. */
export const PORT_SERVICES_MAX = 64
/** Maximum entries in `roles`, which then take 1 KiB. */
export const ROLES_MAX = 64
const NAME_MAX = 63
/** Limits for `configured`: number of keys, key length and value length. */
const CONFIGURED_MAX = 16
const CONFIGURED_KEY_MAX = 32
const CONFIGURED_VALUE_MAX = 160
/** Maximum time that peers wait for a planned daemon restart. */
const RESTART_LEASE_MS_MAX = 600_000
const DOMAIN = Buffer.from('dpr-gossip-facts-1\0')

/** Values for the fields that old releases have omitted. Their records remain in stored files. */
const OMITTED = { offers: packOffers([]), unserved: [], configured: {} }

export function signRecord(parsed: ParsedRecord, signer: Signer): SignedRecord {
  const { unservedOffers, ...record } = parsed.record
  const bytes = packValue({
    v: parsed.version,
    left: parsed.left,
    ...splitIpv6(withoutOthers(record)),
    unserved: packUnserved(record.unserved, ipv4First(record.accepts)),
    ...(unservedOffers !== undefined && { unservedOffers: packUnserved(unservedOffers, ipv4First(record.accepts)) }),
  })
  return { bytes, signature: signer.sign(Buffer.concat([DOMAIN, bytes])) }
}

/** Sorts addresses as a decoded record lists them: IPv4 first, then IPv6. */
function ipv4First(addresses: readonly string[]): string[] {
  return [...addresses.filter((address) => !isCanonicalIpv6(address)), ...addresses.filter(isCanonicalIpv6)]
}

/** Removes anycast VIPs and alias addresses from `homes`. */
function withoutOthers(record: MemberRecord): MemberRecord {
  const others = apartFrom(record)
  return others.length === 0 ? record : { ...record, homes: record.homes.filter((vip) => !others.includes(vip)) }
}

/**
 * Returns the anycast VIPs and alias addresses. In memory they are also part of `homes`, but on the wire they appear
 * only in `anycast` and `own`.
 */
function apartFrom({ anycast = [], own = [] }: Pick<MemberRecord, 'anycast' | 'own'>): string[] {
  return [...anycast.map(({ address }) => address), ...own.map(({ inner }) => inner)]
}

export function isSignedBy(id: string, signed: SignedRecord, verify: Verifier): boolean {
  return verify(id, Buffer.concat([DOMAIN, signed.bytes]), signed.signature)
}

/** Parses and validates all fields. Does not verify the signature. */
export function parseRecord(bytes: Uint8Array): RecordVerdict {
  if (!isBytes(bytes, 1, RECORD_BYTES_MAX)) return { ok: false, reason: 'facts: size' }
  const map = unpackValue(bytes)
  if (!isRecord(map)) return { ok: false, reason: 'facts: not a map' }
  const { v: version, left } = map
  if (!isInteger(version, 1, Number.MAX_SAFE_INTEGER) || !isVersion(version)) return { ok: false, reason: 'facts: v' }
  if (typeof left !== 'boolean') return { ok: false, reason: 'facts: left' }
  const { unserved: packed, unservedOffers: packedOffers, ...plain } = map
  const wrong = wrongField(plain, isIpv4)
  if (wrong !== undefined) return { ok: false, reason: `facts: ${wrong}` }
  const record = { ...OMITTED, ...plain } as unknown as MemberRecord
  const joined = joinIpv6(record, map['ipv6'])
  if (joined === undefined) return { ok: false, reason: 'facts: ipv6' }
  const others = apartFrom(record).filter((address) => !joined.homes.includes(address))
  const lists = { ...joined, homes: [...joined.homes, ...others] }
  if (!areWithinLimits(lists)) return { ok: false, reason: 'facts: ipv6' }
  const unserved = packed === undefined ? undefined : readUnserved(packed, lists.accepts, isService)
  if (packed !== undefined && unserved === undefined) return { ok: false, reason: 'facts: unserved' }
  const unservedOffers =
    packedOffers === undefined ? undefined : readUnserved(packedOffers, lists.accepts, isOfferedService)
  if (packedOffers !== undefined && unservedOffers === undefined) return { ok: false, reason: 'facts: unservedOffers' }
  const whole = { ...record, ...lists, ...(unserved && { unserved }), ...(unservedOffers && { unservedOffers }) }
  return { ok: true, parsed: { record: freezeRecord(whole), version, left } }
}

/** Whether a record's lists are within their limits. IPv4 and IPv6 share each limit. */
function areWithinLimits({
  homes,
  announces,
  accepts,
}: Pick<MemberRecord, 'homes' | 'announces' | 'accepts'>): boolean {
  const isRight = announces.every(({ epoch }) => isEpoch(epoch))
  return isRight && homes.length <= ADDRESSES_MAX && announces.length <= CLAIMS_MAX && accepts.length <= ACCEPTS_MAX
}

/**
 * Returns the name of the first invalid field, or undefined. Unknown fields are ignored.
 * @param isVip validator for VIPs; on the wire these fields contain only IPv4
 */
export function wrongField(
  record: Record<string, unknown>,
  isVip: (value: unknown) => value is string = isIpAddress,
): keyof MemberRecord | undefined {
  const isClaim = (value: unknown): value is Claim =>
    isRecord(value) && isVip(value['address']) && isEpoch(value['epoch'])
  const checks: Record<keyof MemberRecord, (value: unknown) => boolean> = {
    id: isPeerId,
    name: (v) => isText(v, NAME_MAX) && v.length > 0,
    incarnation: isVersion,
    bootId: (v) => isText(v, 64),
    gossipAddress: isIpv4,
    gossipPort: (v) => isInteger(v, 1, 65_535),
    gossipIpv6: (v) => v === undefined || isCanonicalIpv6(v),
    sourceAddresses: (v) => v === undefined || isArrayOf(v, SOURCE_ADDRESSES_MAX, isIpAddress),
    attachments: (v) => isArrayOf(v, ATTACHMENTS_MAX, isAttachment),
    homes: (v) => isArrayOf(v, ADDRESSES_MAX, isVip),
    keptVips: (v) => v === undefined || isArrayOf(v, ADDRESSES_MAX, isIpAddress),
    anycast: (v) => v === undefined || isArrayOf(v, ADDRESSES_MAX, isAnycast),
    own: (v) => v === undefined || isArrayOf(v, OWN_MAX, isOwnAddress),
    announces: (v) => isArrayOf(v, CLAIMS_MAX, isClaim),
    accepts: (v) => isArrayOf(v, ACCEPTS_MAX, isVip),
    services: (v) => isArrayOf(v, PORT_SERVICES_MAX, isService),
    labels: (v) => v === undefined || isLabels(v),
    offers: (v) => v === undefined || isOffers(v),
    unservedOffers: (v) => v === undefined || (isArrayOf(v, UNSERVED_MAX, isUnserved) && v.every(isOfferedService)),
    transitionStep: (v) => v === undefined || isInteger(v, 0, 255),
    restartLoop: (v) => v === undefined || isInteger(v, 1, 2 ** 31),
    roles: (v) => v === undefined || isArrayOf(v, ROLES_MAX, isRole),
    unserved: (v) => v === undefined || isArrayOf(v, UNSERVED_MAX, isUnserved),
    hashKey: (v) => v === undefined || (typeof v === 'string' && /^[\da-f]{24}$/u.test(v)),
    pushNonce: (v) => v === undefined || (typeof v === 'string' && /^[\da-f]{16}$/u.test(v)),
    localClients: (v) => v === undefined || typeof v === 'boolean',
    routesIpv6: (v) => v === undefined || typeof v === 'boolean',
    hasSourceFilter: (v) => v === undefined || typeof v === 'boolean',
    restores: (v) => v === undefined || typeof v === 'boolean',
    encryption: (v) => v === undefined || isEncryption(v),
    encryptionStage: (v) => v === undefined || ENCRYPTION_STAGES.some((stage) => stage === v),
    wireguardOffer: (v) => v === undefined || isEncryption(v),
    tunnelPort: (v) => v === undefined || isInteger(v, 1, 65_535),
    ...DNS_FIELD_CHECKS,
    floatingIps: (v) => v === undefined || isFloatingIps(v),
    unfit: (v) =>
      v === undefined ||
      (isRecord(v) &&
        [v['cutOff'], v['lacksBackend'], v['unconfirmed'] ?? [], v['unrouted'] ?? []].every(isAddressSet)),
    document: (v) =>
      v === undefined || (isRecord(v) && isInteger(v['version'], 0, Number.MAX_SAFE_INTEGER) && isText(v['hash'], 64)),
    draining: (v) => typeof v === 'boolean',
    restartLeaseMs: (v) => isInteger(v, 0, RESTART_LEASE_MS_MAX),
    capacity: (v) => isNumber(v, Number.MIN_VALUE, 1e6),
    capacityFlows: (v) => isNumber(v, Number.MIN_VALUE, 1e9),
    protocol: isProtocolRange,
    software: (v) => isText(v, 64),
    configured: (v) => v === undefined || isConfigured(v),
  }
  return (Object.keys(checks) as (keyof MemberRecord)[]).find((field) => !checks[field](record[field]))
}

/** Whether a value is an IPv4 or canonical IPv6 address. */
export function isIpAddress(value: unknown): value is string {
  return isIpv4(value) || isCanonicalIpv6(value)
}

function isAddressSet(value: unknown): boolean {
  return value === 'all' || isArrayOf(value, UNFIT_ADDRESSES_MAX, isIpAddress)
}

function isAnycast(value: unknown): value is Anycast {
  return isRecord(value) && isIpAddress(value['address']) && typeof value['announced'] === 'boolean'
}

function isOwnAddress(value: unknown): value is OwnAddress {
  return isRecord(value) && isIpAddress(value['address']) && isIpAddress(value['inner'])
}

function isAttachment(value: unknown): value is Attachment {
  return (
    isRecord(value) &&
    isText(value['segment'], 64) &&
    isIpv4(value['address']) &&
    isMac(value['mac']) &&
    isInteger(value['mtu'], 68, 65_535) &&
    (value['subnets'] === undefined ||
      isArrayOf(value['subnets'], SUBNETS_MAX, (one): one is string => isText(one, 43)))
  )
}

function isEpoch(value: unknown): boolean {
  return isVersion(value) && value >= 1
}

function isService(value: unknown): value is ServiceRecord {
  return (
    isRecord(value) &&
    (value['protocol'] === 'tcp' || value['protocol'] === 'udp') &&
    isInteger(value['port'], 1, 65_535) &&
    isHealth(value['health']) &&
    (value['ipv6'] === undefined || isHealth(value['ipv6']))
  )
}

function isOfferedService(value: unknown): value is ServiceRecord & { id: number } {
  return isService(value) && isInteger((value as { id?: unknown }).id, 0, OFFER_ID_MAX)
}

function isUnserved(value: unknown): value is UnservedRecord {
  return isService(value) && isArrayOf((value as Partial<UnservedRecord>).addresses, ACCEPTS_MAX, isIpAddress)
}

function isHealth(value: unknown): value is ServiceRecord['health'] {
  return value === 'healthy' || value === 'failing' || value === 'refused'
}

function isEncryption(value: unknown): value is Encryption {
  return (
    isRecord(value) &&
    (value['scope'] === 'cross-segment' || value['scope'] === 'all') &&
    isWireguardKey(value['publicKey']) &&
    isInteger(value['port'], 1, 65_535)
  )
}

function isConfigured(value: unknown): boolean {
  if (!isRecord(value)) return false
  const entries = Object.entries(value)
  return (
    entries.length <= CONFIGURED_MAX &&
    entries.every(([key, text]) => isText(key, CONFIGURED_KEY_MAX) && isText(text, CONFIGURED_VALUE_MAX))
  )
}

function isProtocolRange(value: unknown): boolean {
  return isRecord(value) && isInteger(value['min'], 1, 255) && isInteger(value['max'], value['min'], 255)
}

/**
 * Returns a deeply frozen copy of a record with only the known fields, so that callers can share it. Invalid names are
 * replaced or escaped, because names appear in all human-readable and machine-readable output. Peers receive the
 * original signed bytes, not this copy.
 */
function freezeRecord(map: MemberRecord): MemberRecord {
  return Object.freeze({
    id: flat(map.id),
    name: nameOf(map),
    incarnation: map.incarnation,
    bootId: map.bootId,
    gossipAddress: map.gossipAddress,
    gossipPort: map.gossipPort,
    ...(map.gossipIpv6 !== undefined && { gossipIpv6: map.gossipIpv6 }),
    attachments: frozenList(map.attachments, ({ segment, address, mac, mtu, subnets }) => ({
      segment: escapeToken(segment),
      address,
      mac,
      mtu,
      ...(subnets !== undefined && { subnets: frozenList(subnets, flat) }),
    })),
    homes: frozenList(map.homes, (address) => address),
    ...(map.keptVips !== undefined && { keptVips: frozenList(map.keptVips, flat) }),
    ...(map.anycast !== undefined && {
      anycast: frozenList(map.anycast, ({ address, announced }) => ({ address, announced })),
    }),
    ...(map.own !== undefined && { own: frozenList(map.own, ({ address, inner }) => ({ address, inner })) }),
    ...(map.sourceAddresses !== undefined && { sourceAddresses: frozenList(map.sourceAddresses, flat) }),
    announces: frozenList(map.announces, ({ address, epoch }) => ({ address, epoch })),
    accepts: frozenList(map.accepts, (address) => address),
    services: frozenList(map.services, freezeService),
    unserved: frozenList(map.unserved, freezeUnserved),
    ...(map.labels !== undefined && { labels: Object.freeze({ ...map.labels }) }),
    offers: new Uint8Array(map.offers),
    ...(map.unservedOffers !== undefined && {
      unservedOffers: frozenList(map.unservedOffers, (one) => ({ ...freezeUnserved(one), id: one.id })),
    }),
    ...(map.transitionStep !== undefined && { transitionStep: map.transitionStep }),
    ...(map.restartLoop !== undefined && { restartLoop: map.restartLoop }),
    ...(map.roles !== undefined && { roles: frozenList(map.roles, ([id, term]) => [id, term] as const) }),
    ...(map.hashKey !== undefined && { hashKey: map.hashKey }),
    ...(map.pushNonce !== undefined && { pushNonce: map.pushNonce }),
    ...(map.localClients === true && { localClients: true }),
    ...(map.routesIpv6 === true && { routesIpv6: true }),
    ...(map.hasSourceFilter !== undefined && { hasSourceFilter: map.hasSourceFilter }),
    ...(map.restores === true && { restores: true }),
    ...(map.encryption !== undefined && { encryption: freezeEncryption(map.encryption) }),
    ...(map.encryptionStage !== undefined && { encryptionStage: map.encryptionStage }),
    ...(map.wireguardOffer !== undefined && { wireguardOffer: freezeEncryption(map.wireguardOffer) }),
    ...(map.tunnelPort !== undefined && { tunnelPort: map.tunnelPort }),
    ...freezeDnsFields(map),
    ...(map.floatingIps !== undefined && { floatingIps: freezeFloatingIps(map.floatingIps) }),
    ...(map.unfit !== undefined && {
      unfit: Object.freeze({
        cutOff: frozenSet(map.unfit.cutOff),
        lacksBackend: frozenSet(map.unfit.lacksBackend),
        ...(map.unfit.unconfirmed && { unconfirmed: frozenSet(map.unfit.unconfirmed) }),
        ...(map.unfit.unrouted && { unrouted: frozenSet(map.unfit.unrouted) }),
      }),
    }),
    ...(map.document !== undefined && {
      document: Object.freeze({ version: map.document.version, hash: escapeToken(map.document.hash) }),
    }),
    draining: map.draining,
    restartLeaseMs: map.restartLeaseMs,
    capacity: map.capacity,
    capacityFlows: map.capacityFlows,
    protocol: Object.freeze({ min: map.protocol.min, max: map.protocol.max }),
    software: escapeToken(map.software),
    configured: Object.freeze({ ...map.configured }),
  })
}

function frozenSet(set: AddressSet): AddressSet {
  return set === 'all' ? set : Object.freeze(set.map(flat))
}

function freezeService({ protocol, port, health, ipv6 }: ServiceRecord): ServiceRecord {
  return { protocol, port, health, ...(ipv6 !== undefined && { ipv6 }) }
}

function freezeUnserved(one: UnservedRecord): UnservedRecord {
  return { ...freezeService(one), addresses: frozenList(one.addresses, (address) => address) }
}

function freezeEncryption({ scope, publicKey, port }: Encryption): Encryption {
  return Object.freeze({ scope, publicKey: flat(publicKey), port })
}

/**
 * Returns a flat copy of a string. The decoder returns V8 sliced strings, which keep their large parent string in
 * memory. Sliced strings are also compared character by character on each lookup, and ids are looked up for every
 * message.
 */
function flat(text: string): string {
  return Buffer.from(text, 'latin1').toString('latin1')
}

function frozenList<T>(list: T[], copy: (item: T) => T): T[] {
  return Object.freeze(list.map((item) => Object.freeze(copy(item)))) as T[]
}

function isRole(value: unknown): value is [number, number] {
  return Array.isArray(value) && value.length === 2 && value.every((one) => isInteger(one, 0, Number.MAX_SAFE_INTEGER))
}
