/** Holds this node's shared document: decides which document replaces it, and keeps it on disk. */
import { join } from 'node:path'
import type { DocumentRecord } from '../../../gossip/types.ts'
import { SERVICES_BYTES_MAX } from '../../base/config/service-keys.ts'
import type { Condition } from '../../base/conditions/condition.ts'
import type { Config } from '../../base/config/keys.ts'
import { renderServices } from '../../base/config/services-yaml.ts'
import { NodeError, type Problem } from '../../base/errors.ts'
import type { EventLog } from '../../base/event-log.ts'
import type { Logger } from '../../base/log.ts'
import type { ConfigurationJson } from '../../base/schema/control-api.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { Files } from '../../host/files.ts'
import { Saver } from '../../host/files/saver.ts'
import { loadDocument, saveDocument, type StoredDocument } from './document-file.ts'
import {
  BODY_BYTES_MAX,
  describeDocument,
  isConcurrent,
  isNewer,
  parseSignedDocument,
  type DocumentHeader,
  type SharedDocument,
  type SignedDocument,
} from './document.ts'
import { verifyText } from './operator-key.ts'

const LOST_FILE = 'lost-services.yaml'
/** Only a stolen key produces a higher version. */
const PLAUSIBLE_VERSION_MAX = 1e9

interface DocumentsOptions {
  files: Files
  reloader: {
    readonly config: Pick<Config, 'stateDirectory' | 'operatorKeys' | 'kubernetes'>
    readonly isInForce: boolean
    readonly sharedProblems: readonly Problem[]
    useShared(services: unknown[] | null): void
  }
  eventLog: Pick<EventLog, 'record'>
  log: Pick<Logger, 'warn'>
  warnings: Warnings
}

export class Documents {
  readonly #options: DocumentsOptions
  readonly #directory: string
  readonly #saver: Saver
  readonly #listeners: (() => void)[] = []
  #held: StoredDocument | undefined
  #saved: StoredDocument | undefined
  /** The services of a lost change, until they are saved. */
  #lostServices: unknown[] | null = null
  #lastWrite: Promise<unknown> = Promise.resolve()

  /** Loads the stored document, and puts it in force. */
  constructor(options: DocumentsOptions) {
    const { files, reloader, log, warnings } = options
    this.#options = options
    this.#directory = reloader.config.stateDirectory
    const harm = 'the shared document is not saved for the next start'
    this.#saver = new Saver({
      write: () => this.#inTurn(() => this.#save()),
      about: 'document-file',
      harm,
      log,
      warnings,
    })
    if (reloader.config.kubernetes !== undefined) return
    const { stored, problem } = loadDocument(files, this.#directory)
    if (problem !== undefined) {
      warnings.raise('document-damaged', `${problem}; the services of the configuration file are in force`)
      log.warn({ event: 'document-file', reason: problem }, 'cannot load the shared document')
    }
    this.#held = this.#saved = stored
    if (stored !== undefined) reloader.useShared(stored.document.services)
  }

  close(): Promise<void> {
    return this.#saver.stop({ once: true })
  }

  get current(): SharedDocument | undefined {
    return this.#held?.document
  }

  get record(): DocumentRecord {
    const { current } = this
    // After a reset and the removal of the key, new members would warn about a document that has no effect.
    if (current === undefined || (current.services === null && !this.trusts(current))) return { version: 0, hash: '' }
    return { version: current.version, hash: current.hash }
  }

  /** What the next document continues. */
  get parent(): Pick<DocumentHeader, 'version' | 'hash' | 'ancestors'> | undefined {
    const { current } = this
    if (current === undefined) return undefined
    const { version, hash, ancestors } = current
    const isPlausible = version <= PLAUSIBLE_VERSION_MAX
    return { version: Math.max(isPlausible ? version : 0, ...Object.values(this.#highestTrusted())), hash, ancestors }
  }

  get isSaved(): boolean {
    return this.#saved === this.#held
  }

  /** Whether the transition to the current document is over. */
  get isInForce(): boolean {
    return this.#options.reloader.isInForce
  }

  /** What this node cannot apply of the current document. */
  get problems(): readonly Problem[] {
    return this.#options.reloader.sharedProblems
  }

  get lost(): StoredDocument['lost'] {
    return this.#held?.lost
  }

  /** Whether a condition lasts until the next version, which may have the same services. */
  get needsApply(): boolean {
    return this.current !== undefined && (this.lost !== undefined || !this.trusts(this.current))
  }

  get conditions(): Condition[] {
    const { current, lost, problems } = this
    if (current === undefined) return []
    const all: Condition[] = []
    if (current.services !== null && !this.trusts(current)) {
      const text = `version ${current.version} of the shared document stays in force, but operatorKeys no longer lists its signer`
      all.push({ code: 'document-signer-removed', text })
    }
    if (problems.length > 0) {
      const { message, remedy } = problems[0]!
      const more = problems.length > 1 ? ` (and ${problems.length - 1} more)` : ''
      const text = `cannot fully apply version ${current.version} of the shared document: ${message}${more}`
      all.push({ code: 'document-unapplied', text, remedy })
    }
    if (lost !== undefined) all.push({ code: 'document-conflict', text: this.#lostText(lost, current) })
    return all
  }

  status(): ConfigurationJson {
    const { current, isInForce: inForce, isSaved: saved } = this
    if (current === undefined)
      return { source: this.#options.reloader.config.kubernetes ? 'kubernetes' : 'files', document: null }
    const { version, hash, by, signedAtMs, services } = current
    return {
      source: services === null ? 'files' : 'document',
      document: { version, hash, by, signedAtMs, inForce, saved },
    }
  }

  /** The listener is called when another document has become the current one. */
  onChange(listener: () => void): void {
    this.#listeners.push(listener)
  }

  trusts({ signer }: Pick<DocumentHeader, 'signer'>): boolean {
    const { operatorKeys, kubernetes } = this.#options.reloader.config
    return kubernetes === undefined && operatorKeys?.includes(signer) === true
  }

  /** Whether a correctly signed document would replace the current one. */
  wants(header: DocumentHeader): boolean {
    const { current } = this
    if (!this.trusts(header)) return false
    if (current === undefined) return true
    if (this.trusts(current)) return isNewer(header, current)
    // The version of a removed key means nothing, but a member must not replay what that key has replaced.
    const highest = Math.max(0, ...Object.values(this.#highestTrusted()))
    return header.version > highest && !current.ancestors.includes(header.hash)
  }

  /**
   * Takes a document from a command. It is on disk before a peer can learn of it.
   * @throws NodeError E_OPERATOR_KEY, E_DOCUMENT_REFUSED or E_FILE_UNWRITABLE, in which case nothing has changed
   */
  async accept(signed: SignedDocument): Promise<void> {
    const document = this.#verified(signed)
    await this.#inTurn(async () => {
      if (document.hash === this.current?.hash) return
      this.#checkSuccessor(document)
      const stored = this.#storedOf(document)
      await saveDocument(this.#options.files, this.#directory, stored)
      this.#saved = stored
      try {
        // A peer's document may have arrived during the write.
        if (document.hash === this.current?.hash) return
        this.#checkSuccessor(document)
        this.#adopt(stored)
      } finally {
        void this.#saver.save()
      }
    })
  }

  /** Takes a peer's document, whose signature is correct. A full or slow disk does not keep the old services in force. */
  receive(document: SharedDocument): void {
    const { current } = this
    if (!this.wants(document)) return
    // The winning side's versions may arrive one by one.
    let lost = this.lost && document.signedAtMs < this.lost.noticedAtMs ? this.lost : undefined
    const differs = JSON.stringify(current?.services) !== JSON.stringify(document.services)
    if (current !== undefined && differs && this.trusts(current) && isConcurrent(document, current)) {
      const { version, by, signedAtMs, services } = current
      lost = { version, by, signedAtMs, isReset: services === null, noticedAtMs: Date.now() }
      this.#lostServices = services
      this.#options.eventLog.record({ type: 'document', why: this.#lostText(lost, document) }, 'warn')
    }
    this.#adopt({ ...this.#storedOf(document), lost })
    void this.#saver.save()
  }

  #verified(signed: SignedDocument): SharedDocument {
    if (verifyText(signed.header, 'document', []) === 'forged') throw refused('has a wrong signature')
    if (!this.trusts(signed.header))
      throw new NodeError('E_OPERATOR_KEY', `operatorKeys on this node does not list the key ${signed.header.signer}`)
    const document = parseSignedDocument(signed)
    const servicesBytes = Buffer.byteLength(JSON.stringify(document?.services ?? null))
    if (servicesBytes > SERVICES_BYTES_MAX || Buffer.byteLength(signed.body) > BODY_BYTES_MAX)
      throw refused(`is too large: the services may take ${SERVICES_BYTES_MAX} bytes`, 'shorten the services')
    if (document === undefined) throw refused('is malformed, or its content does not match its signature')
    return document
  }

  #checkSuccessor(document: SharedDocument): void {
    const { current } = this
    if (current === undefined || (this.wants(document) && !isConcurrent(document, current))) return
    const relation = document.version < current.version ? 'is older than' : 'conflicts with the concurrent'
    throw refused(`has version ${document.version}, and ${relation} ${describeDocument(current)}`)
  }

  #highestTrusted(): StoredDocument['highest'] {
    return Object.fromEntries(Object.entries(this.#held?.highest ?? {}).filter(([signer]) => this.trusts({ signer })))
  }

  #storedOf(document: SharedDocument): StoredDocument {
    return { document, highest: { ...this.#highestTrusted(), [document.signer]: document.version } }
  }

  #adopt(stored: StoredDocument): void {
    const { reloader, warnings, eventLog } = this.#options
    const { document } = stored
    this.#held = stored
    warnings.clear('document-damaged')
    const effect = document.services === null ? ", which returns to each node's file" : ''
    eventLog.record({ type: 'document', why: `received ${describeDocument(document)} of the shared document${effect}` })
    reloader.useShared(document.services)
    for (const listener of this.#listeners) listener()
  }

  #lostText(lost: NonNullable<StoredDocument['lost']>, winner: DocumentHeader): string {
    const content = lost.isReset ? 'it was a reset' : `its services are saved to ${join(this.#directory, LOST_FILE)}`
    return `${describeDocument(lost)} of the shared document lost to the concurrent ${describeDocument(winner)}; ${content}`
  }

  async #save(): Promise<void> {
    const { files } = this.#options
    const [held, lostServices] = [this.#held!, this.#lostServices]
    if (lostServices !== null)
      await files.replace(join(this.#directory, LOST_FILE), renderServices(lostServices), 0o600)
    if (lostServices === this.#lostServices) this.#lostServices = null
    if (held !== this.#saved) await saveDocument(files, this.#directory, held)
    this.#saved = held
  }

  /** Runs one write at a time. */
  #inTurn(write: () => Promise<void>): Promise<void> {
    const result = this.#lastWrite.then(write)
    this.#lastWrite = result.catch(() => undefined)
    return result
  }
}

function refused(why: string, remedy?: string): NodeError {
  return new NodeError('E_DOCUMENT_REFUSED', `the document ${why}`, { remedy })
}
