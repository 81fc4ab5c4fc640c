/**
 * Saves the cluster-wide settings across restarts, so that a fully restarted cluster keeps the policy that was set at
 * runtime. The file is `settings.json` in the state directory and is replaced atomically. Each setting is signed, so
 * tampered entries are ignored. An invalid file causes a warning.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Setting, SignedSetting } from '../../../gossip/types.ts'
import type { Files } from '../../host/files.ts'
import { readJsonFile } from '../../host/files/json-file.ts'

const FILE = 'settings.json'
const FORMAT = 1
const FILE_BYTES_MAX = 65_536
const SETTINGS_MAX = 64

const base64 = z.base64().transform((text) => new Uint8Array(Buffer.from(text, 'base64')))
const fileSchema = z.object({
  version: z.literal(FORMAT),
  settings: z.array(z.object({ bytes: base64, signature: base64 })).max(SETTINGS_MAX),
})

export class SettingsFile {
  readonly #files: Files
  readonly #path: string

  constructor(files: Files, stateDirectory: string) {
    this.#files = files
    this.#path = join(stateDirectory, FILE)
  }

  /** @returns the settings, and the reason if the file was ignored */
  async load(): Promise<[SignedSetting[], string?]> {
    const what = `a settings file in format version ${FORMAT}`
    const { value, problem } = readJsonFile(this.#files, this.#path, FILE_BYTES_MAX, fileSchema, what)
    if (problem === undefined) return [value?.settings ?? []]
    // Keep the file as a backup, because a newer version may have written it and may need it again.
    this.#files.quarantine(this.#path)
    return [[], problem]
  }

  /** @throws NodeError E_FILE_UNWRITABLE */
  save(settings: readonly Setting[]): Promise<void> {
    return this.#files.replace(this.#path, fileText(settings), 0o600)
  }
}

function fileText(settings: readonly Setting[]): string {
  const list = settings.map(({ name, signed }) => ({
    name,
    bytes: Buffer.from(signed.bytes).toString('base64'),
    signature: Buffer.from(signed.signature).toString('base64'),
  }))
  return `${JSON.stringify({ version: FORMAT, settings: list }, null, 1)}\n`
}
