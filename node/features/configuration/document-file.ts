/**
 * Stores the shared document as `document.json` in the state directory, and reads it for commands without a daemon. A
 * second copy takes its place if the file is damaged, missing, older, or of another cluster.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { ConfigFile } from '../../base/config/keys.ts'
import { resolveServices } from '../../base/config/shared-services.ts'
import type { Files } from '../../host/files.ts'
import { readJsonFile } from '../../host/files/json-file.ts'
import { readAccessPlan } from '../access/access-file.ts'
import { readClusterFacts, type ClusterFacts } from './cluster-file.ts'
import { areComparable, haveCommonKey, namesKey } from './document-origin.ts'
import {
  BODY_BYTES_MAX,
  describeDocument,
  headerSchema,
  isNewer,
  parseSignedDocument,
  signedDocumentSchema,
  type SharedDocument,
} from './document.ts'
import { servicesWithLastLists } from './last-lists.ts'
import { verifyText } from './operator-key.ts'

export const DOCUMENT_FILE = 'document.json'
export const COPY_FILE = 'document-copy.json'
const FORMAT = 1
/** Escaping can double the size of the body. */
const FILE_BYTES_MAX = 2 * BODY_BYTES_MAX + 65_536

const lostSchema = headerSchema
  .pick({ version: true, by: true, signedAtMs: true })
  .extend({ isReset: z.boolean(), noticedAtMs: z.number() })
const fileSchema = z.object({
  version: z.literal(FORMAT),
  document: signedDocumentSchema,
  highest: z.record(z.string(), z.int()),
  lost: lostSchema.optional(),
  clusterKeys: z.array(z.string()).optional(),
})

export interface StoredDocument {
  readonly document: SharedDocument
  /** The highest version that this node has held, by signer. */
  readonly highest: Readonly<Record<string, number>>
  /** This node's earlier document, if a concurrent change has replaced it. */
  readonly lost?: z.output<typeof lostSchema> | undefined
  /**
   * Fingerprints of the cluster keys under which the document was last known to be of the node's cluster. Empty if it
   * never was. Absent if 0.4.0 has stored the document, and has left no trace of its key.
   */
  readonly clusterKeys?: readonly string[] | undefined
}

/** The whole configuration, or the valid part of a broken file. */
type UsableConfig = Partial<ConfigFile> & Pick<ConfigFile, 'stateDirectory'>

interface LoadedDocument {
  stored?: StoredDocument | undefined
  /** Whether both files have `stored`. */
  isSaved?: boolean
  /** Why `document.json` is unusable. Without `stored`, the node has lost its document. */
  problem?: string | undefined
  /** Set if `document.json` is ignored because it is of another cluster. */
  foreign?: string
}

/** The signer need not be trusted any longer. @param keys fingerprints of the cluster keys, if the caller has them */
export function loadDocument(
  files: Files,
  stateDirectory: string,
  facts = readClusterFacts(files, stateDirectory),
  keys: readonly string[] = facts.clusterKeys,
): LoadedDocument {
  const path = join(stateDirectory, DOCUMENT_FILE)
  const { stored: main, problem } = readFile(files, path)
  const { stored: copy, problem: copyProblem } = readFile(files, join(stateDirectory, COPY_FILE))
  if (main === undefined) {
    const isMissing = copy !== undefined || copyProblem !== undefined || facts.source === 'document'
    return { stored: copy, problem: problem ?? (isMissing ? `${path} is missing` : undefined) }
  }
  const { document } = main
  if (document.hash === copy?.document.hash) {
    const clusterKeys = haveCommonKey(main.clusterKeys, keys) ? main.clusterKeys : copy.clusterKeys
    const isSaved = String(main.clusterKeys) === String(copy.clusterKeys)
    return { stored: { ...main, clusterKeys }, isSaved }
  }
  // The daemon has died between the two writes, 0.4.0 has written the file, or somebody has put it here.
  const isOwn = isHeldUnder(main, keys)
  const foreign = `ignoring ${path}: ${describeDocument(document)} is a document of another cluster`
  if (copy !== undefined && isHeldUnder(copy, keys)) {
    if (!isOwn && !areComparable(document, copy.document, keys)) return { stored: copy, foreign }
    if (isNewer(copy.document, document) && !document.ancestors.includes(copy.document.hash)) return { stored: copy }
    return { stored: { ...main, clusterKeys: copy.clusterKeys } }
  }
  if (isOwn || !facts.hasServed || facts.source === 'document')
    return { stored: { ...main, clusterKeys: main.clusterKeys ?? keysOfOlderRelease(document, facts) } }
  // This node has served without a document. Only after a downgrade can 0.4.0 have stored one since.
  const isUnnamed = document.cluster === undefined && main.clusterKeys === undefined
  return isUnnamed ? { stored: { ...main, clusterKeys: [] } } : { foreign }
}

/** Whether a stored document is known to be of the cluster that has these keys. */
export function isHeldUnder({ document, clusterKeys }: StoredDocument, keys: readonly string[]): boolean {
  return namesKey(document, keys) || haveCommonKey(clusterKeys, keys)
}

function keysOfOlderRelease({ cluster }: SharedDocument, { clusterKeys }: ClusterFacts): string[] | undefined {
  if (cluster !== undefined) return [cluster]
  return clusterKeys.length > 0 ? clusterKeys : undefined
}

function readFile(files: Files, path: string): Pick<LoadedDocument, 'stored' | 'problem'> {
  const { value, problem } = readJsonFile(files, path, FILE_BYTES_MAX, fileSchema)
  if (value === undefined) return { problem }
  const document = parseSignedDocument(value.document)
  if (document === undefined || verifyText(value.document.header, 'document', []) === 'forged')
    return { problem: `ignoring ${path}: the content does not match its signature` }
  return { stored: { document, highest: value.highest, lost: value.lost, clusterKeys: value.clusterKeys } }
}

/** @throws NodeError E_FILE_UNWRITABLE, in which case the file is unchanged */
export function saveDocument(
  files: Files,
  stateDirectory: string,
  stored: StoredDocument,
  file: typeof DOCUMENT_FILE | typeof COPY_FILE = DOCUMENT_FILE,
): Promise<void> {
  const text = JSON.stringify({ version: FORMAT, ...stored, document: stored.document.signed })
  return files.replace(join(stateDirectory, file), `${text}\n`, 0o600)
}

/** @returns undefined if no usable copy exists */
export function readDocument(files: Files, stateDirectory: string): SharedDocument | undefined {
  return loadDocument(files, stateDirectory).stored?.document
}

/** Returns the services for a node that has lost its document, or undefined if no access list was in force. */
export function recoverServices(
  files: Files,
  { stateDirectory, services = [], checks }: UsableConfig,
  { hasLists } = readClusterFacts(files, stateDirectory),
): unknown[] | undefined {
  const plan = readAccessPlan(files, stateDirectory)
  return plan !== undefined || hasLists ? servicesWithLastLists({ services, checks }, plan) : undefined
}

/** Returns the configuration with the services that a daemon would start with. */
export function withStoredDocument<Config extends UsableConfig>(files: Files, config: Config): Config {
  if (config.kubernetes !== undefined) return config
  const { stored, problem } = loadDocument(files, config.stateDirectory)
  const services = stored ? stored.document.services : problem !== undefined && recoverServices(files, config)
  return services ? { ...config, services: resolveServices(services, config as ConfigFile).services } : config
}
