/** Holds this node's shared document: decides which document replaces it, and keeps it on disk. */
import { join } from 'node:path'
import type { DocumentRecord } from '../../../gossip/types.ts'
import { SERVICES_BYTES_MAX } from '../../base/config/service-keys.ts'
import { readEntriesAhead } from '../../base/config/service-entries.ts'
import type { Condition } from '../../base/conditions/condition.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { renderServices } from '../../base/config/services-yaml.ts'
import { NodeError, type Problem } from '../../base/errors.ts'
import type { EventLog } from '../../base/event-log.ts'
import type { Logger } from '../../base/log.ts'
import type { ConfigurationJson } from '../../base/schema/control-api.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { Files } from '../../host/files.ts'
import { Saver } from '../../host/files/saver.ts'
import type { ClusterFile } from './cluster-file.ts'
import {
  COPY_FILE,
  DOCUMENT_FILE,
  isHeldUnder,
  loadDocument,
  recoverServices,
  saveDocument,
  type StoredDocument,
} from './document-file.ts'
import { areComparable, haveCommonKey, isOfCluster, namesKey, NO_HOLDERS, type Holders } from './document-origin.ts'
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
import { createTurns } from '../../../system/turns.ts'
import { describeRecovery } from './last-lists.ts'
import { verifyText } from './operator-key.ts'

const LOST_FILE = 'lost-services.yaml'
/** Only a stolen key produces a higher version. */
const PLAUSIBLE_VERSION_MAX = 1e9

interface DocumentsOptions {
  files: Files
  /** Fingerprints of the cluster keys. */
  keys: readonly string[]
  clusterFile: Pick<ClusterFile, 'facts' | 'update'>
  reloader: {
    readonly config: Pick<ConfigFile, 'stateDirectory' | 'operatorKeys' | 'kubernetes'>
    readonly file: Pick<ConfigFile, 'stateDirectory' | 'services' | 'checks'>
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
  #keys: readonly string[]
  #held: StoredDocument | undefined
  /** What `document.json` and its copy contain. */
  #saved: StoredDocument | undefined
  #copied: StoredDocument | undefined
  /** Set while the node has lost its document. `services` has the last access lists, if there were any. */
  #damage: { services: unknown[] | undefined } | undefined
  /** The services of a lost change, until they are saved. */
  #lostServices: unknown[] | null = null
  /** Runs one write at a time. */
  readonly #inTurn = createTurns()

  /** Loads the stored document, and puts it in force. */
  constructor(options: DocumentsOptions) {
    const { reloader, log, warnings } = options
    this.#options = options
    this.#keys = options.keys
    this.#directory = reloader.config.stateDirectory
    const harm = 'the shared document is not saved for the next start'
    this.#saver = new Saver({
      write: () => this.#inTurn(() => this.#save()),
      about: 'document-file',
      harm,
      log,
      warnings,
    })
    if (reloader.config.kubernetes === undefined) this.#load()
  }

  #load(): void {
    const { files, clusterFile, reloader, eventLog, log, warnings } = this.#options
    const { facts } = clusterFile
    const { stored, isSaved, problem, foreign } = loadDocument(files, this.#directory, facts, this.#keys)
    if (foreign !== undefined) {
      files.quarantine(join(this.#directory, DOCUMENT_FILE))
      warnings.raise('document-foreign', foreign)
      eventLog.record({ type: 'document', why: foreign }, 'warn')
    }
    if (stored !== undefined) {
      if (problem !== undefined) eventLog.record({ type: 'document', why: `${problem}; using ${COPY_FILE}` }, 'warn')
      if (isSaved === true) this.#saved = this.#copied = stored
      this.#held = stored
      reloader.useShared(stored.document.services)
      this.#noteDocument(stored.document)
      if (this.isConfirmed) this.#bind()
      if (!this.isSaved) void this.#saver.save()
    } else if (problem !== undefined) {
      const services = recoverServices(files, reloader.file, facts)
      const effect = services ? describeRecovery(services) : 'the services of the configuration file are in force'
      this.#damage = { services }
      warnings.raise('document-damaged', `${problem}; ${effect}`)
      log.warn({ event: 'document-file', reason: problem }, 'cannot load the shared document')
      if (services) reloader.useShared(services)
    }
  }

  close(): Promise<void> {
    return this.#saver.stop({ once: true })
  }

  get current(): SharedDocument | undefined {
    return this.#held?.document
  }

  /** The services that stand in for a lost document. */
  get recovered(): unknown[] | undefined {
    return this.#damage?.services
  }

  /** Fingerprint of the cluster key that the next document must name. */
  get cluster(): string {
    return this.#keys[0]!
  }

  /** Whether the current document is known to be of this cluster. Only then is it offered to peers. */
  get isConfirmed(): boolean {
    return this.#held !== undefined && isHeldUnder(this.#held, this.#keys)
  }

  /** Whether the current document names a key of this node. */
  get isProven(): boolean {
    return this.current !== undefined && namesKey(this.current, this.#keys)
  }

  /** The cluster in which an unconfirmed document was in force on this node. */
  get origin(): 'another key' | 'unknown' | 'none' {
    const keys = this.#held?.clusterKeys
    return keys === undefined ? 'unknown' : keys.length > 0 ? 'another key' : 'none'
  }

  /** Whether the node has yet to learn if the cluster has a document. */
  get isUninformed(): boolean {
    const { clusterFile, reloader } = this.#options
    return clusterFile.facts.source === 'unknown' && !this.#damage && Boolean(reloader.config.operatorKeys?.length)
  }

  /** An unconfirmed document has version 0, which no running node fetches. */
  get record(): DocumentRecord {
    const { current } = this
    // After a reset and the removal of the key, new members would warn about a document that has no effect.
    if (current === undefined || (current.services === null && !this.trusts(current))) return { version: 0, hash: '' }
    return { version: this.isConfirmed ? current.version : 0, hash: current.hash }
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
    return this.#saved === this.#held && this.#copied === this.#held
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
    const { current } = this
    if (current === undefined) return this.#damage !== undefined
    return this.lost !== undefined || !this.trusts(current) || !this.isConfirmed
  }

  get conditions(): Condition[] {
    const { current, lost, problems } = this
    if (current === undefined) return []
    const all: Condition[] = []
    if (current.services !== null && !this.trusts(current)) {
      const text = `version ${current.version} of the shared document stays in force, but operatorKeys no longer lists its signer`
      all.push({ code: 'document-signer-removed', text })
    }
    if (!this.isConfirmed) {
      const text = `${describeDocument(current)} of the shared document stays in force, but no peer has confirmed that it is of this cluster`
      all.push({ code: 'document-unconfirmed', text })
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

  /** The listener is called when the current document or its record has changed. */
  onChange(listener: () => void): void {
    this.#listeners.push(listener)
  }

  trusts({ signer }: Pick<DocumentHeader, 'signer'>): boolean {
    const { operatorKeys, kubernetes } = this.#options.reloader.config
    return kubernetes === undefined && operatorKeys?.includes(signer) === true
  }

  /** Follows a change of the cluster keys. A rotation keeps a key at each step, and so keeps the document confirmed. */
  useKeys(keys: readonly string[]): void {
    const { clusterFile } = this.#options
    const isSameCluster = haveCommonKey(this.#keys, keys)
    const wasConfirmed = this.isConfirmed
    this.#keys = keys
    if (isSameCluster && clusterFile.facts.hasServed) clusterFile.update({ clusterKeys: [...keys] })
    if (!isSameCluster && clusterFile.facts.source === 'files') clusterFile.update({ source: 'unknown' })
    if (isSameCluster && wasConfirmed) this.#bind()
    this.#notify()
  }

  /** Resolves when the document is saved, or the write has failed. */
  async flush(): Promise<void> {
    if (!this.isSaved) await this.#saver.save().catch(() => undefined)
  }

  /** Marks the current document as one of this cluster. */
  confirm(): void {
    this.#bind()
    this.#notify()
  }

  /** Notes that the cluster has no document, and gives up an unconfirmed one. */
  useFiles(): void {
    const { clusterFile, reloader } = this.#options
    const { current } = this
    clusterFile.update({ source: 'files', hasLists: false })
    if (current === undefined) return
    this.#setAside(current, 'the peers use their files')
    this.#held = undefined
    void this.#saver.save()
    reloader.useShared(null)
    this.#notify()
  }

  isOfCluster(header: DocumentHeader, holders = (): Holders => NO_HOLDERS): boolean {
    const { current, isConfirmed } = this
    const usesFiles = this.#options.clusterFile.facts.source === 'files'
    return isOfCluster(header, { keys: this.#keys, current, isConfirmed, usesFiles }, holders)
  }

  /** Whether a correctly signed document would replace the current one. */
  wants(header: DocumentHeader, holders?: () => Holders): boolean {
    const { current } = this
    if (!this.trusts(header) || header.hash === current?.hash || !this.isOfCluster(header, holders)) return false
    if (current === undefined || !this.isConfirmed) return true
    if (!areComparable(header, current, this.#keys)) return !current.ancestors.includes(header.hash)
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
      await readEntriesAhead(document.services)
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
  receive(document: SharedDocument, holders?: () => Holders, isConfirmed = true): void {
    if (!this.wants(document, holders)) return
    const current = this.isConfirmed ? this.current : undefined
    if (this.current !== current && !document.ancestors.includes(this.current!.hash))
      this.#setAside(this.current!, `the peers have ${describeDocument(document)}`)
    // The winning side's versions may arrive one by one.
    let lost = current && this.lost && document.signedAtMs < this.lost.noticedAtMs ? this.lost : undefined
    const differs = JSON.stringify(current?.services) !== JSON.stringify(document.services)
    if (current !== undefined && differs && this.trusts(current) && isConcurrent(document, current)) {
      const { version, by, signedAtMs, services } = current
      lost = { version, by, signedAtMs, isReset: services === null, noticedAtMs: Date.now() }
      this.#lostServices = services
      this.#options.eventLog.record({ type: 'document', why: this.#lostText(lost, document) }, 'warn')
    }
    this.#adopt({ ...this.#storedOf(document), lost, ...(!isConfirmed && { clusterKeys: [] }) })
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
    const isRelated = document.cluster === undefined && current && areComparable(document, current, this.#keys)
    if (!namesKey(document, this.#keys) && isRelated !== true) {
      const named = document.cluster === undefined ? 'no cluster key' : `the cluster key ${document.cluster}`
      const why = `is of another cluster: it names ${named}, and this cluster's key is ${this.cluster}`
      throw refused(why, 'run dpr config apply with the services that this cluster should have')
    }
    if (current === undefined || (this.wants(document) && !isConcurrent(document, current))) return
    const relation = document.version < current.version ? 'is older than' : 'conflicts with the concurrent'
    throw refused(`has version ${document.version}, and ${relation} ${describeDocument(current)}`)
  }

  #highestTrusted(): StoredDocument['highest'] {
    return Object.fromEntries(Object.entries(this.#held?.highest ?? {}).filter(([signer]) => this.trusts({ signer })))
  }

  #storedOf(document: SharedDocument): StoredDocument {
    // The versions of another cluster mean nothing here.
    const highest = { ...(this.isConfirmed && this.#highestTrusted()), [document.signer]: document.version }
    return { document, highest, clusterKeys: this.#keys }
  }

  /** Stores the current cluster keys with the document. */
  #bind(): void {
    if (String(this.#held!.clusterKeys) === String(this.#keys)) return
    this.#held = { ...this.#held!, clusterKeys: this.#keys }
    void this.#saver.save()
  }

  #noteDocument({ services }: SharedDocument): void {
    const hasLists = services?.some((entry) => 'allow' in Object(entry) || 'deny' in Object(entry)) === true
    this.#options.clusterFile.update({ source: 'document', hasLists })
  }

  /** Reports the end of an unconfirmed document, and keeps its services for the operator. */
  #setAside(document: SharedDocument, reason: string): void {
    this.#lostServices = document.services
    const saved = document.services === null ? '' : `; its services are saved to ${join(this.#directory, LOST_FILE)}`
    const why = `dropped the stored ${describeDocument(document)} as a document of another cluster, because ${reason}${saved}`
    this.#options.eventLog.record({ type: 'document', why }, 'warn')
  }

  #notify(): void {
    for (const listener of this.#listeners) listener()
  }

  #adopt(stored: StoredDocument): void {
    const { reloader, warnings, eventLog } = this.#options
    const { document } = stored
    this.#held = stored
    this.#damage = undefined
    warnings.clear('document-damaged')
    warnings.clear('document-foreign')
    const effect = document.services === null ? ", which returns to each node's file" : ''
    eventLog.record({ type: 'document', why: `received ${describeDocument(document)} of the shared document${effect}` })
    reloader.useShared(document.services)
    this.#noteDocument(document)
    this.#notify()
  }

  #lostText(lost: NonNullable<StoredDocument['lost']>, winner: DocumentHeader): string {
    const content = lost.isReset ? 'it was a reset' : `its services are saved to ${join(this.#directory, LOST_FILE)}`
    return `${describeDocument(lost)} of the shared document lost to the concurrent ${describeDocument(winner)}; ${content}`
  }

  async #save(): Promise<void> {
    const { files } = this.#options
    const [held, lostServices] = [this.#held, this.#lostServices]
    if (lostServices !== null)
      await files.replace(join(this.#directory, LOST_FILE), renderServices(lostServices), 0o600)
    if (lostServices === this.#lostServices) this.#lostServices = null
    if (held === undefined) {
      for (const file of [DOCUMENT_FILE, COPY_FILE]) await files.remove(join(this.#directory, file))
    } else {
      if (held !== this.#saved) await saveDocument(files, this.#directory, held)
      this.#saved = held
      if (held !== this.#copied) await saveDocument(files, this.#directory, held, COPY_FILE)
    }
    this.#saved = this.#copied = held
  }
}

function refused(why: string, remedy?: string): NodeError {
  return new NodeError('E_DOCUMENT_REFUSED', `the document ${why}`, { remedy })
}
