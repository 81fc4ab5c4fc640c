/**
 * Saves the ban list as `bans.json` in the state directory. The file holds remaining durations and the time of writing.
 * The downtime is measured with the monotonic clock, or with this host's wall clock after a reboot.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Files } from '../../host/files.ts'
import { readJsonFile } from '../../host/files/json-file.ts'
import type { Ban } from './ban-list.ts'
import { banOf, isRow, rowOf } from './ban-messages.ts'

const FILE = 'bans.json'
const FORMAT = 1
/** A full list with the longest names and reasons takes 12 MB. */
const FILE_BYTES_MAX = 16 * 1_048_576

const fileSchema = z.object({
  version: z.literal(FORMAT),
  bootId: z.string(),
  bootMs: z.number(),
  wallMs: z.number(),
  bans: z.array(z.unknown()),
})

export class BanFile {
  readonly #files: Files
  readonly #path: string
  readonly #bootId: string

  constructor(files: Files, stateDirectory: string, bootId: string) {
    this.#files = files
    this.#path = join(stateDirectory, FILE)
    this.#bootId = bootId
  }

  /** @returns the entries, and the reason if the file was ignored */
  load(nowMs: number, wallMs: number): [Ban[], string?] {
    const what = `a ban list in format version ${FORMAT}`
    const { value, problem } = readJsonFile(this.#files, this.#path, FILE_BYTES_MAX, fileSchema, what)
    if (problem !== undefined) {
      // Keep the file as a backup, because a newer version may have written it.
      this.#files.quarantine(this.#path)
      return [[], problem]
    }
    if (value === undefined) return [[]]
    const ageMs = Math.max(0, value.bootId === this.#bootId ? nowMs - value.bootMs : wallMs - value.wallMs)
    return [value.bans.filter(isRow).map((row) => banOf(row, nowMs - ageMs))]
  }

  /** @throws NodeError E_FILE_UNWRITABLE */
  save(entries: readonly Ban[], nowMs: number, wallMs: number): Promise<void> {
    const bans = entries.map((ban) => rowOf(ban, nowMs))
    const text = JSON.stringify({ version: FORMAT, bootId: this.#bootId, bootMs: nowMs, wallMs, bans })
    return this.#files.replace(this.#path, `${text}\n`, 0o600)
  }
}
