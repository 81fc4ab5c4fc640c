/**
 * Saves the ban list as `bans.json` in the state directory. The file holds remaining durations and the time of writing.
 * Until its next write, the node's own changes are in `bans-recent.json`, so that a ban does not rewrite a full list.
 * The downtime is measured with the monotonic clock, or with this host's wall clock after a reboot.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Files } from '../../host/files.ts'
import { readJsonFile } from '../../host/files/json-file.ts'
import type { Ban } from './ban-list.ts'
import { banOf, isRow, rowOf } from './ban-messages.ts'

const FILES = { all: 'bans.json', recent: 'bans-recent.json' }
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
  readonly #directory: string
  readonly #bootId: string

  constructor(files: Files, stateDirectory: string, bootId: string) {
    this.#files = files
    this.#directory = stateDirectory
    this.#bootId = bootId
  }

  /** @returns the entries to merge, and the reasons if files were ignored */
  load(nowMs: number, wallMs: number): [Ban[], ...string[]] {
    const loaded = Object.values(FILES).map((name) => this.#load(join(this.#directory, name), nowMs, wallMs))
    return [loaded.flatMap(([bans]) => bans), ...loaded.flatMap(([, problem]) => problem ?? [])]
  }

  #load(path: string, nowMs: number, wallMs: number): [Ban[], string?] {
    const what = `a ban list in format version ${FORMAT}`
    const { value, problem } = readJsonFile(this.#files, path, FILE_BYTES_MAX, fileSchema, what)
    if (problem !== undefined) {
      // Keep the file as a backup, because a newer version may have written it.
      this.#files.quarantine(path)
      return [[], problem]
    }
    if (value === undefined) return [[]]
    const ageMs = Math.max(0, value.bootId === this.#bootId ? nowMs - value.bootMs : wallMs - value.wallMs)
    return [value.bans.filter(isRow).map((row) => banOf(row, nowMs - ageMs))]
  }

  /** @throws NodeError E_FILE_UNWRITABLE */
  async save(entries: readonly Ban[], nowMs: number, wallMs: number, part: keyof typeof FILES = 'all'): Promise<void> {
    const bans = entries.map((ban) => rowOf(ban, nowMs))
    const text = JSON.stringify({ version: FORMAT, bootId: this.#bootId, bootMs: nowMs, wallMs, bans })
    await this.#files.replace(join(this.#directory, FILES[part]), `${text}\n`, 0o600)
    if (part === 'all') await this.#files.remove(join(this.#directory, FILES.recent))
  }
}
