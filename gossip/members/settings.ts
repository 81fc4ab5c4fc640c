/**
 * Cluster-wide settings, such as the balancing policy. Each setting is a named value, signed by its writer and relayed
 * unchanged, so a new member can get it from any peer. Conflicts are resolved by last-writer-wins, with the same order
 * on every node:
 *
 *     writer is an allowed member ─▶ higher version ─▶ higher writer id ─▶ higher bytes
 *
 * A writer increments the highest version that it knows. If both sides of a network partition change a setting, one
 * value replaces the other, and the two are not merged. A value from a writer that is no longer allowed stays in
 * effect, but any allowed member can overwrite it, regardless of its version. So if a writer has raised a setting to
 * the maximum version, remove that writer from the allow-list and write the setting again. Values are opaque to gossip.
 * This module does no I/O: the time is passed in.
 *
 *     signed: "dpr-gossip-setting-1" 00 ‖ bytes
 *     bytes:  map { n: name, v: version, w: writer's peer id, t: writer's wall clock, ms since 1970, x: value }
 */
import { createHash } from 'node:crypto'
import { TokenBucket } from '../../system/token-bucket.ts'
import { isBytes, isInteger, isPeerId, isRecord, isVersion, VERSION_MAX } from '../checks.ts'
import { packValue, unpackValue } from './bounded-msgpack.ts'
import { GossipError } from '../errors.ts'
import { SIGNATURE_BYTES } from './member-record.ts'
import type { Signer, Verifier } from './identity.ts'
import type { Setting, SignedSetting } from '../types.ts'

export const SETTING_VALUE_BYTES_MAX = 1_024
/** Maximum encoded size of a setting: the value plus its metadata. */
export const SETTING_BYTES_MAX = SETTING_VALUE_BYTES_MAX + 256
/**
 * Maximum settings per cluster. This release uses two settings. It relays unknown settings, so that later releases can
 * add more.
 */
export const SETTINGS_MAX = 8
/**
 * Rate limit and burst for updates to one setting. Operators change settings rarely, and a member that writes
 * continuously must not flood disks and logs. A skipped update is sent again in the next exchange, so the latest
 * version always arrives.
 */
const UPDATES_PER_SECOND_MAX = 10
const UPDATES_BURST = 20
const OWN_NAMES: ReadonlySet<string> = new Set(['policy', 'forgotten'])
const OTHERS_MAX = SETTINGS_MAX - OWN_NAMES.size
const NAME = /^[a-z][a-z0-9-]{0,31}$/
const DOMAIN = Buffer.from('dpr-gossip-setting-1\0')
/** Maximum accepted timestamp. The timestamp is for display only, except as described at COUNTED_MAX. */
const TIME_MS_MAX = 8.64e15
/**
 * A version that normal increments never reach. If a setting has a higher version and its writer is no longer allowed,
 * the next write uses the wall clock in ms as its version instead of incrementing. That value exceeds all normal
 * versions and any earlier clock-based version.
 */
const COUNTED_MAX = 2 ** 32

/**
 * Result of merging a setting. `limited`: new, but rate-limited. `forged`: invalid signature, so the sender is
 * malicious, because members verify before relaying.
 */
type SettingVerdict = 'news' | 'known' | 'older' | 'limited' | 'refused' | 'forged'

export class Settings {
  readonly #signer: Signer
  readonly #verify: Verifier
  readonly #admits: (id: string) => boolean
  readonly #held = new Map<string, Setting>()
  /** Update rate limit for each stored setting. */
  readonly #rates = new Map<string, TokenBucket>()
  #hash = 0

  /** @param admits whether a peer is an allowed member; the result may change over time */
  constructor(signer: Signer, verify: Verifier, admits: (id: string) => boolean = () => true) {
    this.#signer = signer
    this.#verify = verify
    this.#admits = admits
  }

  /** Hash of all stored settings, or 0 if there are none. Members with different hashes need to sync their settings. */
  get hash(): number {
    return this.#hash
  }

  all(): Setting[] {
    return [...this.#held.values()]
  }

  /** Stores a received setting if it is newer than the current one. */
  receive({ bytes, signature }: SignedSetting, nowMs: number): SettingVerdict {
    const held = this.#held.values().find(({ signed }) => Buffer.compare(signed.bytes, bytes) === 0)
    if (held !== undefined) return 'known'
    // Copy the bytes, because they are views into a received frame.
    const signed = { bytes: new Uint8Array(bytes), signature: new Uint8Array(signature) }
    const setting = parse(signed, nowMs)
    if (setting === undefined || !this.#hasCapacity(setting)) return 'refused'
    const before = this.#held.get(setting.name)
    if (before !== undefined && !this.#isAfter(setting, before)) return 'older'
    const rate = this.#rates.get(setting.name) ?? new TokenBucket(UPDATES_PER_SECOND_MAX, UPDATES_BURST)
    if (rate.readyAtMs(nowMs) > nowMs) return 'limited'
    if (!this.#verify(setting.writer, Buffer.concat([DOMAIN, signed.bytes]), signed.signature)) return 'forged'
    // Charge the rate limit only after verification, so that forged settings cannot exhaust it.
    rate.take(nowMs)
    this.#rates.set(setting.name, rate)
    this.#keep(setting)
    return 'news'
  }

  /**
   * Writes a setting with a version that supersedes the stored one.
   * @throws GossipError E_GOSSIP_SETTING
   */
  write(name: string, value: Uint8Array, nowMs: number, wallMs: number): Setting {
    const held = this.#held.get(name)
    const isReachable = held === undefined || held.version <= COUNTED_MAX || this.#admits(held.writer)
    const version = isReachable ? (held?.version ?? 0) + 1 : Math.max(COUNTED_MAX, wallMs)
    if (!NAME.test(name) || !isBytes(value, 0, SETTING_VALUE_BYTES_MAX) || version > VERSION_MAX) {
      throw new GossipError(
        'E_GOSSIP_SETTING',
        `cannot write the cluster setting ${name} (${value.length} bytes, version ${version})`,
        version > VERSION_MAX
          ? `Node ${held!.writer} set the version to the maximum. ` +
              'Remove that node from gossip.allow on every node, then write the setting again.'
          : `Use a short name and a value of at most ${SETTING_VALUE_BYTES_MAX} bytes.`,
      )
    }
    const writer = this.#signer.id
    const bytes = new Uint8Array(packValue({ n: name, v: version, w: writer, t: wallMs, x: value }))
    const signature = this.#signer.sign(Buffer.concat([DOMAIN, bytes]))
    const signed = { bytes, signature }
    const setting = { name, version, writer, wallMs, value: new Uint8Array(value), heardAtMs: nowMs, signed }
    this.#keep(setting)
    return setting
  }

  /**
   * Whether there is space to store a setting. The settings that this release uses always fit. If the space for unknown
   * settings is full, a setting from an allowed member can evict a setting whose writer is no longer allowed.
   */
  #hasCapacity({ name, writer }: Setting): boolean {
    if (OWN_NAMES.has(name) || this.#held.has(name) || this.#others().length < OTHERS_MAX) return true
    return this.#admits(writer) && this.#others().some((held) => !this.#admits(held.writer))
  }

  /** Settings with names that this version does not know. */
  #others(): Setting[] {
    return [...this.#held.values()].filter(({ name }) => !OWN_NAMES.has(name))
  }

  #isAfter(a: Setting, b: Setting): boolean {
    const [isMembers, wasMembers] = [this.#admits(a.writer), this.#admits(b.writer)]
    return isMembers === wasMembers ? isAfter(a, b) : isMembers
  }

  #keep(setting: Setting): void {
    this.#held.set(setting.name, setting)
    if (this.#others().length > OTHERS_MAX) {
      const first = this.#others().find(({ writer }) => !this.#admits(writer))
      if (first !== undefined) this.#held.delete(first.name)
    }
    const hash = createHash('sha256')
    for (const [, { signed }] of [...this.#held].sort(([a], [b]) => (a < b ? -1 : 1))) hash.update(signed.bytes)
    this.#hash = hash.digest().readUInt32BE(0)
  }
}

function isAfter(a: Setting, b: Setting): boolean {
  if (a.version !== b.version) return a.version > b.version
  if (a.writer !== b.writer) return a.writer > b.writer
  return Buffer.compare(a.signed.bytes, b.signed.bytes) > 0
}

function parse(signed: SignedSetting, nowMs: number): Setting | undefined {
  if (!isBytes(signed.bytes, 1, SETTING_BYTES_MAX) || signed.signature.length !== SIGNATURE_BYTES) return undefined
  const map = unpackValue(signed.bytes)
  if (!isRecord(map)) return undefined
  const { n: name, v: version, w: writer, t: wallMs, x: value } = map
  if (typeof name !== 'string' || !NAME.test(name) || !isVersion(version) || version < 1) return undefined
  if (!isPeerId(writer) || !isInteger(wallMs, 0, TIME_MS_MAX)) return undefined
  if (!isBytes(value, 0, SETTING_VALUE_BYTES_MAX)) return undefined
  return { name, version, writer, wallMs, value: new Uint8Array(value), heardAtMs: nowMs, signed }
}
