/**
 * Keeps the TUN datapath's local UDP sessions in the runtime directory. A crash loses its flow table, and the next daemon
 * can recover TCP flows from the kernel's sockets, but not UDP sessions.
 */
import { join } from 'node:path'
import { deserialize, serialize } from 'node:v8'
import { SESSION_IDLE_MS } from '../../../../datapath/flows/limits.ts'
import { pagesOf } from '../../../../datapath/flows/pages.ts'
import type { HandoffFlows } from '../../../../datapath/flows/transfer.ts'
import type { Files } from '../../../host/files.ts'
import type { SyncContext } from './sync-context.ts'

const FILE = 'sessions.b64'
const FORMAT = 1
/** A session takes at most 64 bytes, and the last page may exceed the limit. */
const SESSIONS_MAX = 16_384
const BYTES_MAX = 2 ** 22
/** Each save scans the flow table. These are the intervals with new sessions, and with only new packet times. */
const SAVE_MS = 2_000
const REFRESH_MS = 30_000

export interface SessionFilePlace {
  files: Pick<Files, 'read' | 'replace' | 'remove'>
  directory: string
  bootId: string
}

interface Stored {
  format: number
  bootId: string
  pages: HandoffFlows[]
}

export function removeSessionFile(files: Pick<Files, 'remove'>, directory: string): void {
  files.remove(join(directory, FILE))
}

export class SessionFile {
  readonly #context: SyncContext
  readonly #place: SessionFilePlace
  #savedMs = -Infinity
  #dueMs = Infinity
  #saving: Promise<void> | undefined
  #isClosed = false

  constructor(context: SyncContext, place: SessionFilePlace) {
    this.#context = context
    this.#place = place
  }

  /** Imports the previous daemon's sessions. Never rejects. */
  async restore(): Promise<void> {
    const { files, directory, bootId } = this.#place
    const { datapath, view, reportError, now } = this.#context
    try {
      const bytes = files.read(join(directory, FILE), BYTES_MAX)
      // A file that crashes the daemon must not be used twice.
      removeSessionFile(files, directory)
      const stored = deserialize(Buffer.from(bytes.toString(), 'base64')) as Stored
      if (stored.format !== FORMAT || stored.bootId !== bootId) return
      for (const flows of stored.pages) {
        flows.destination.fill(view().self.index)
        if (now() - flows.sinceMs < SESSION_IDLE_MS) await datapath.transfer.take(flows)
      }
      this.noteNew()
    } catch (error) {
      if ((error as { code?: unknown }).code !== 'ENOENT') reportError(error, 'session file')
    }
  }

  noteNew(): void {
    this.#dueMs = this.#savedMs + SAVE_MS
  }

  tick(): void {
    if (this.#isClosed || this.#saving !== undefined || this.#context.now() < this.#dueMs) return
    this.#saving = this.#save()
      .catch((error: unknown) => this.#context.reportError(error, 'session file'))
      .finally(() => (this.#saving = undefined))
  }

  /** A planned restart saves the whole flow table instead. */
  async close(): Promise<void> {
    this.#isClosed = true
    await this.#saving
    try {
      removeSessionFile(this.#place.files, this.#place.directory)
    } catch (error) {
      this.#context.reportError(error, 'session file')
    }
  }

  async #save(): Promise<void> {
    const { files, directory, bootId } = this.#place
    const { datapath, view, now } = this.#context
    const filter = { destination: { index: view().self.index, generation: 0 }, states: ['confirmed'] } as const
    const stored: Stored = { format: FORMAT, bootId, pages: [] }
    this.#savedMs = now()
    this.#dueMs = Infinity
    let count = 0
    for await (const page of pagesOf(datapath, filter)) {
      const { protocol, client, published, ports, state, destination, generation, ids, udpTimes } = page
      if (udpTimes === undefined) continue
      const flows = { protocol, client, published, ports, state, destination, generation, udpTimes }
      stored.pages.push({ word: 'destination', sinceMs: now(), ...flows, ...(ids && { ids }) })
      count += client.length
      if (count >= SESSIONS_MAX) break
    }
    if (count > 0) this.#dueMs = Math.min(this.#dueMs, this.#savedMs + REFRESH_MS)
    await files.replace(join(directory, FILE), serialize(stored).toString('base64'), 0o600)
  }
}
