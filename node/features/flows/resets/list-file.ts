/**
 * Saves the lists of long-lived connections in the runtime directory. A dead peer cannot send its list to the next
 * daemon, and that daemon cannot tell otherwise which of its own connections have vanished.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Logger } from '../../../base/log.ts'
import type { Warnings } from '../../../base/warnings.ts'
import type { Files } from '../../../host/files.ts'
import { readJsonFile } from '../../../host/files/json-file.ts'
import { Saver } from '../../../host/files/saver.ts'
import type { LongLivedConnections } from './long-lived-connections.ts'
import { CONNECTION_BYTES_MAX, countOf, LISTED_MAX } from './list-messages.ts'
import { LISTS_BYTES_MAX, type PeerLists } from './peer-lists.ts'

const FILE = 'connections.json'
const BYTES_MAX = 2 * (LISTS_BYTES_MAX + 2 * LISTED_MAX * CONNECTION_BYTES_MAX)
/** Limits the writes to 50 kB/s. */
const REST_MS_PER_BYTE = 0.02

const packedSchema = z
  .string()
  .transform((text): Uint8Array => Buffer.from(text, 'base64'))
  .refine((bytes) => countOf(bytes) !== undefined)
const schema = z.object({
  own: packedSchema,
  peers: z.array(
    z.object({ id: z.string(), bootId: z.string(), list: z.int(), packed: packedSchema, previous: packedSchema }),
  ),
})

export function readLists(files: Files, runtimeDirectory: string): z.output<typeof schema> | undefined {
  return readJsonFile(files, join(runtimeDirectory, FILE), BYTES_MAX, schema).value
}

export function removeLists(files: Files, runtimeDirectory: string): Promise<void> {
  return files.remove(join(runtimeDirectory, FILE))
}

export interface ListFileOptions {
  files: Files
  runtimeDirectory: string
  longLived: Pick<LongLivedConnections, 'pack' | 'version'>
  lists: Pick<PeerLists, 'all' | 'version'>
  log: Logger
  warnings: Warnings
}

export class ListFile {
  readonly #options: ListFileOptions
  readonly #saver: Saver
  #version = 0
  #savedMs = -Infinity
  #bytes = 0

  constructor(options: ListFileOptions) {
    const { log, warnings } = options
    const harm = 'the long-lived connections are not saved, so idle clients may miss a RST after a restart'
    this.#options = options
    this.#saver = new Saver({ write: () => this.#write(), about: 'connections-file', harm, log, warnings })
  }

  /** Saves the lists if they have changed, within the rate limit. */
  save(nowMs: number): void {
    const version = this.#options.longLived.version + this.#options.lists.version
    if (version === this.#version || nowMs < this.#savedMs + this.#bytes * REST_MS_PER_BYTE) return
    this.#version = version
    this.#savedMs = nowMs
    void this.#saver.save()
  }

  /** Leaves the file to the next daemon. */
  async leave(): Promise<void> {
    this.save(Infinity)
    await this.#saver.stop({ once: true })
  }

  async remove(): Promise<void> {
    await this.#saver.stop({ once: false })
    await removeLists(this.#options.files, this.#options.runtimeDirectory)
  }

  #write(): Promise<void> {
    const { files, runtimeDirectory, longLived, lists } = this.#options
    const peers = [...lists.all].map((one) => ({ ...one, packed: base64(one.packed), previous: base64(one.previous) }))
    const text = `${JSON.stringify({ own: base64(longLived.pack()), peers })}\n`
    this.#bytes = text.length
    return files.replace(join(runtimeDirectory, FILE), text, 0o600)
  }
}

function base64(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('base64')
}
