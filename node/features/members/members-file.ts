/**
 * Saves the known members across restarts, so that a node can rejoin its cluster even if all its seeds are gone. The
 * file is `members.json` in the state directory. It is replaced atomically, only after a change and at most every few
 * seconds.
 *
 * The file also holds the members' signed records, because this node may be the first or only one to start again. It
 * must then keep forwarding its flows to the other hosts, and take over the VIPs of those that stay down. The last records of forgotten members (forgetting.ts) are saved too, so
 * that a removal can be undone.
 *
 * An invalid file causes a warning and does not prevent startup. A saved address is only a hint: the peer must still
 * authenticate with the cluster key.
 */
import { join } from 'node:path'
import { z } from 'zod'
import { endpointText, readEndpoint } from '../../../gossip/endpoint.ts'
import type { ForgottenMember, Member } from '../../../gossip/types.ts'
import type { Files } from '../../host/files.ts'
import { isUnicast, parseIp } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import { memberAddress } from '../../base/config/placeholder.ts'
import { STARTUP_HOLD_MS } from '../../base/constants.ts'
import { readJsonFile } from '../../host/files/json-file.ts'

type Signed = ForgottenMember['signed']

interface RememberedMember {
  id: string
  /** Gossip endpoint, `a.b.c.d:port`. */
  address: string
  /** Time last seen alive, ms since 1970. Only the wall clock survives a reboot. */
  seenMs: number
}

/**
 * How long after startup to wait for previously known members. They may be restarting at the same time and may use
 * their full restart lease.
 */
export function awaitsMembersMs({ exits }: Pick<Config, 'exits'>): number {
  return Math.max(STARTUP_HOLD_MS, exits.restartLeaseMs)
}

export const MEMBERS_FILE = 'members.json'
const FORMAT = 1
const MEMBERS_MAX = 2_048
/** Enough for the largest cluster with records of the maximum size. */
const FILE_BYTES_MAX = 64 * 1_048_576
const ID_CHARACTERS_MAX = 128
const UNSEEN_MS_MAX = 30 * 86_400_000
/**
 * Limits for the saved records of members removed by `dpr peers forget`. `FORGOTTEN_MAX` is twice the number of
 * tombstones that the cluster keeps (forgetting.ts). `FORGOTTEN_CHARACTERS_MAX` counts base64 characters.
 */
const FORGOTTEN_MAX = 24
const FORGOTTEN_CHARACTERS_MAX = 196_608
/**
 * A clock step is assumed if the offset between the wall clock and the monotonic clock changes by at least this much.
 * Normal drift between two checks is far smaller.
 */
const CLOCK_SET_MS = 60_000
/** Interval for refreshing a live member's saved timestamp, so that its entry does not expire. */
const REFRESH_MS = 86_400_000

const fileSchema = z.object({
  version: z.literal(FORMAT),
  members: z.array(
    z.object({
      id: z.string().min(1).max(ID_CHARACTERS_MAX),
      address: z.string().refine(isEndpoint),
      seenMs: z.number().min(0),
    }),
  ),
  /** Pages of member records: the first in `record`, and the others in `more`. */
  absent: z
    .object({ record: z.base64(), more: z.array(z.base64()).optional(), savedMs: z.number().min(0), key: z.string() })
    .optional(),
  forgotten: z
    .object({ records: z.array(z.object({ bytes: z.base64(), signature: z.base64() })), key: z.string() })
    .optional(),
})
type KnownFile = z.infer<typeof fileSchema>

/** Returns the fingerprint of the cluster key under which the members were saved, if the file has it. */
export function readSavedKey(files: Files, stateDirectory: string): string | undefined {
  const { value } = readJsonFile(files, join(stateDirectory, MEMBERS_FILE), FILE_BYTES_MAX, fileSchema)
  return (value?.absent ?? value?.forgotten)?.key
}

export class MembersFile {
  readonly #files: Files
  readonly #path: string
  readonly #wallMs: () => number
  readonly #steadyMs: () => number
  /** Offset between the wall clock and the monotonic clock at the last check. */
  #offsetMs: number
  readonly #byId = new Map<string, RememberedMember>()
  #absent: KnownFile['absent']
  #forgotten: KnownFile['forgotten']
  /** The file contents last written. */
  #written = ''
  #writing: Promise<void> = Promise.resolve()

  private constructor(files: Files, stateDirectory: string, wallMs: () => number, steadyMs: () => number) {
    this.#files = files
    this.#path = join(stateDirectory, MEMBERS_FILE)
    this.#wallMs = wallMs
    this.#steadyMs = steadyMs
    this.#offsetMs = wallMs() - steadyMs()
  }

  /**
   * Loads the file if it exists.
   * @param wallMs wall clock, ms since 1970
   * @param steadyMs monotonic clock, ms
   * @returns the members, and the reason if the file was ignored
   */
  static async load(
    files: Files,
    stateDirectory: string,
    wallMs: () => number,
    steadyMs: () => number,
  ): Promise<[MembersFile, string?]> {
    const known = new MembersFile(files, stateDirectory, wallMs, steadyMs)
    const what = `a member list in format version ${FORMAT}`
    const { value, problem } = readJsonFile(files, known.#path, FILE_BYTES_MAX, fileSchema, what)
    if (problem !== undefined) {
      // Keep the file as a backup, because a newer version may have written it and may need it again.
      files.quarantine(known.#path)
      return [known, problem]
    }
    if (value === undefined) return [known]
    for (const member of value.members) known.#byId.set(member.id, member)
    known.#absent = value.absent
    known.#forgotten = value.forgotten
    known.#forget()
    return [known]
  }

  /** Addresses to dial, most recently seen first. */
  addresses(): string[] {
    return [...new Set([...this.#byId.values()].toSorted(latestFirst).map(({ address }) => address))]
  }

  entries(): RememberedMember[] {
    return [...this.#byId.values()]
  }

  ids(): string[] {
    return [...this.#byId.keys()]
  }

  /**
   * Returns the saved member records and their age, or undefined if there are none.
   * @param keys fingerprints of the cluster keys; records saved under another key belong to another cluster and are
   * ignored
   */
  records(keys: readonly string[]): { pages: Uint8Array[]; ageMs: number } | undefined {
    if (this.#absent === undefined || !keys.includes(this.#absent.key)) return undefined
    const { record, more = [] } = this.#absent
    const ageMs = Math.max(0, this.#nowMs() - this.#absent.savedMs)
    return { pages: [record, ...more].map((page) => Buffer.from(page, 'base64')), ageMs }
  }

  /**
   * @param pages encoded member records
   * @param key fingerprint of the cluster key
   */
  noteRecords(pages: readonly Uint8Array[], key: string): void {
    const [record, ...more] = pages.map((page) => Buffer.from(page).toString('base64'))
    this.#absent = record === undefined ? undefined : { record, more, savedMs: this.#nowMs(), key }
  }

  /** @param keys fingerprints of the cluster's keys */
  forgotten(keys: readonly string[]): Signed[] {
    if (this.#forgotten === undefined || !keys.includes(this.#forgotten.key)) return []
    return this.#forgotten.records.map(({ bytes, signature }) => ({
      bytes: Buffer.from(bytes, 'base64'),
      signature: Buffer.from(signature, 'base64'),
    }))
  }

  /**
   * @param records records of forgotten members; the most recent are kept, and smaller ones are preferred
   * @param key fingerprint of the cluster key
   */
  noteForgotten(records: readonly Signed[], key: string): void {
    const kept = records.slice(-FORGOTTEN_MAX).map(({ bytes, signature }) => ({
      bytes: Buffer.from(bytes).toString('base64'),
      signature: Buffer.from(signature).toString('base64'),
    }))
    // Drop the largest records first, so that a member with a huge record cannot evict the others.
    const inOrder = kept.toSorted((one, other) => other.bytes.length - one.bytes.length)
    let characters = kept.reduce((sum, { bytes, signature }) => sum + bytes.length + signature.length, 0)
    for (const largest of inOrder) {
      if (characters <= FORGOTTEN_CHARACTERS_MAX) break
      characters -= largest.bytes.length + largest.signature.length
      kept.splice(kept.indexOf(largest), 1)
    }
    this.#forgotten = kept.length === 0 ? undefined : { records: kept, key }
  }

  /** Updates the saved address and last-seen time of all alive and suspect members. */
  note(members: readonly Member[]): void {
    const seenMs = this.#nowMs()
    for (const { record, status, self } of members) {
      if (self || (status !== 'alive' && status !== 'suspect')) continue
      const address = endpointText({ address: memberAddress(record), port: record.gossipPort })
      const known = this.#byId.get(record.id)
      if (known?.address === address && seenMs - known.seenMs < REFRESH_MS) continue
      // Drop older entries with the same address, because a reinstalled host has a new identity at the same address.
      for (const [id, other] of this.#byId) if (other.address === address) this.#byId.delete(id)
      this.#byId.set(record.id, { id: record.id, address, seenMs })
    }
    this.#forget()
  }

  /**
   * Writes the file if its contents have changed. Writes are serialized.
   * @throws NodeError E_FILE_UNWRITABLE
   */
  save(): Promise<void> {
    const next = this.#writing.catch(() => undefined).then(() => this.#save())
    this.#writing = next
    return next
  }

  async #save(): Promise<void> {
    const members = [...this.#byId.values()].toSorted((a, b) => (a.id < b.id ? -1 : 1))
    const text = `${JSON.stringify({ version: FORMAT, members, absent: this.#absent, forgotten: this.#forgotten }, null, 1)}\n`
    if (text === this.#written) return
    await this.#files.replace(this.#path, text, 0o600)
    this.#written = text
  }

  /**
   * Returns the wall clock, ms since 1970. After a clock step, the stored timestamps are shifted by the same amount.
   * Otherwise a host that boots with a default date and syncs its clock later would expire all offline members at once.
   */
  #nowMs(): number {
    const wallMs = this.#wallMs()
    const offsetMs = wallMs - this.#steadyMs()
    const setMs = Math.round(offsetMs - this.#offsetMs)
    this.#offsetMs = offsetMs
    if (Math.abs(setMs) < CLOCK_SET_MS) return wallMs
    for (const member of this.#byId.values()) member.seenMs = Math.max(0, member.seenMs + setMs)
    if (this.#absent !== undefined) this.#absent.savedMs = Math.max(0, this.#absent.savedMs + setMs)
    return wallMs
  }

  /**
   * Drops expired members, and the least recently seen members over the limit. Timestamps in the future are clamped to
   * now.
   */
  #forget(): void {
    const nowMs = this.#nowMs()
    for (const member of this.#byId.values()) member.seenMs = Math.min(member.seenMs, nowMs)
    for (const { id, seenMs } of this.#byId.values()) if (nowMs - seenMs > UNSEEN_MS_MAX) this.#byId.delete(id)
    if (this.#byId.size <= MEMBERS_MAX) return
    for (const { id } of [...this.#byId.values()].toSorted(latestFirst).slice(MEMBERS_MAX)) this.#byId.delete(id)
  }
}

function latestFirst(a: RememberedMember, b: RememberedMember): number {
  return b.seenMs - a.seenMs || (a.id < b.id ? -1 : 1)
}

function isEndpoint(text: string): boolean {
  const { address = '' } = readEndpoint(text) ?? {}
  const ip = parseIp(address)
  return ip !== undefined && (typeof ip === 'bigint' || isUnicast(ip))
}
