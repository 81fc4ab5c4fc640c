/**
 * Keeps the TUN datapath's local UDP sessions in the runtime directory. A crash loses its flow table, and the next daemon
 * can recover TCP flows from the kernel's sockets, but not UDP sessions.
 *
 * The file also has the sessions that are redirected from the node IP, in case gossip with their backend node is blocked.
 * They are imported only once that node answers a path probe, because it may have died in the meantime.
 */
import { hash } from 'node:crypto'
import { join } from 'node:path'
import { deserialize, serialize } from 'node:v8'
import { SESSION_IDLE_MS } from '../../../../datapath/flows/limits.ts'
import { pagesOf } from '../../../../datapath/flows/pages.ts'
import type { HandoffFlows } from '../../../../datapath/flows/transfer.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import type { Files } from '../../../host/files.ts'
import { acceptedFlows } from './flow-messages.ts'
import { sessionAt } from './flow-pull.ts'
import { flowsAt, type Session } from './session-copies.ts'
import { type SyncContext, validationOf } from './sync-context.ts'

const FILE = 'sessions.b64'
const FORMAT = 1
/** A local session takes at most 64 bytes and a redirected one 256. The last page of local ones may exceed the limit. */
const SESSIONS_MAX = 16_384
const REDIRECTED_MAX = 4_096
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
  /** By the id of the backend node. */
  redirected?: Map<string, Session[]>
}

const CHECKSUM_BYTES = 32

/** The packet thread trusts the pages, so they are preceded by their SHA-256. */
function encode(stored: Stored): string {
  const body = serialize(stored)
  return Buffer.concat([hash('sha256', body, 'buffer'), body]).toString('base64')
}

function decode(text: string): Stored {
  const bytes = Buffer.from(text, 'base64')
  const body = bytes.subarray(CHECKSUM_BYTES)
  if (!hash('sha256', body, 'buffer').equals(bytes.subarray(0, CHECKSUM_BYTES))) throw new Error(`${FILE} is damaged`)
  return deserialize(body) as Stored
}

export function removeSessionFile(files: Pick<Files, 'remove'>, directory: string): Promise<void> {
  return files.remove(join(directory, FILE))
}

export class SessionFile {
  readonly #context: SyncContext
  readonly #place: SessionFilePlace
  #savedMs = -Infinity
  #dueMs = Infinity
  #saving: Promise<void> | undefined
  #isClosed = false
  /** The previous daemon's redirected sessions that are not imported yet. */
  #redirected = new Map<string, Session[]>()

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
      await removeSessionFile(files, directory)
      const stored = decode(bytes.toString())
      if (stored.format !== FORMAT || stored.bootId !== bootId) return
      for (const flows of stored.pages) {
        flows.destination.fill(view().self.index)
        if (now() - flows.sinceMs < SESSION_IDLE_MS) await datapath.transfer.take(flows)
      }
      this.#redirected = new Map(stored.redirected)
      this.noteNew()
    } catch (error) {
      if ((error as { code?: unknown }).code !== 'ENOENT') reportError(error, 'session file')
    }
  }

  noteNew(): void {
    this.#dueMs = this.#savedMs + SAVE_MS
  }

  tick(): void {
    const { reconciler, view, reportError } = this.#context
    for (const [id, sessions] of this.#redirected) {
      // A live peer reports its sessions itself.
      const isLive = reconciler.peerOf(id) !== undefined
      if (!isLive && !view().hasPathReply(id)) continue
      this.#redirected.delete(id)
      if (!isLive) this.#import(id, sessions).catch((error: unknown) => reportError(error, 'session file'))
    }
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
      await removeSessionFile(this.#place.files, this.#place.directory)
    } catch (error) {
      this.#context.reportError(error, 'session file')
    }
  }

  async #import(id: string, all: readonly Session[]): Promise<void> {
    const { datapath, now } = this.#context
    for (const [address, sessions] of Map.groupBy(all, (one) => one.address)) {
      const page = { word: 'ends', address, flows: flowsAt(sessions, now()) } as const
      await datapath.transfer.take(acceptedFlows(page, validationOf(this.#context, address, id)).flows)
    }
  }

  async #listRedirected(): Promise<Map<string, Session[]>> {
    const { datapath, view, now } = this.#context
    const { entryNodes, isOwn, idOf, self } = view()
    const found = new Map<string, Session[]>()
    let count = 0
    for (const address of entryNodes.keys().filter(isOwn).map(ipNumber)) {
      for await (const page of pagesOf(datapath, { vip: address, states: ['confirmed'] })) {
        const atMs = now()
        for (const [i, index] of page.destination.entries()) {
          const id = index === self.index ? undefined : idOf(index, page.generation[i]!)
          if (id === undefined) continue
          found.getOrInsert(id, []).push({ address, flow: sessionAt(page, i, atMs), atMs })
          if (++count >= REDIRECTED_MAX) return found
        }
      }
    }
    return found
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
      const { protocol, client, vip, ports, state, destination, generation, ids, udpTimes } = page
      if (udpTimes === undefined) continue
      const flows = { protocol, client, vip, ports, state, destination, generation, udpTimes }
      stored.pages.push({ word: 'destination', sinceMs: now(), ...flows, ...(ids && { ids }) })
      count += client.length
      if (count >= SESSIONS_MAX) break
    }
    stored.redirected = await this.#listRedirected()
    if (count + stored.redirected.size > 0) this.#dueMs = Math.min(this.#dueMs, this.#savedMs + REFRESH_MS)
    await files.replace(join(directory, FILE), encode(stored), 0o600)
  }
}
