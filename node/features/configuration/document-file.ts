/** Stores the shared document as `document.json` in the state directory, and reads it for commands without a daemon. */
import { join } from 'node:path'
import { z } from 'zod'
import type { ConfigFile } from '../../base/config/keys.ts'
import { resolveServices } from '../../base/config/shared-services.ts'
import type { Files } from '../../host/files.ts'
import { readJsonFile } from '../../host/files/json-file.ts'
import {
  BODY_BYTES_MAX,
  headerSchema,
  parseSignedDocument,
  signedDocumentSchema,
  type SharedDocument,
} from './document.ts'
import { verifyText } from './operator-key.ts'

const FILE = 'document.json'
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
})

export interface StoredDocument {
  readonly document: SharedDocument
  /** The highest version that this node has held, by signer. */
  readonly highest: Readonly<Record<string, number>>
  /** This node's earlier document, if a concurrent change has replaced it. */
  readonly lost?: z.output<typeof lostSchema> | undefined
}

/** The signer need not be trusted any longer. @returns neither field if there is no file */
export function loadDocument(files: Files, stateDirectory: string): { stored?: StoredDocument; problem?: string } {
  const path = join(stateDirectory, FILE)
  const { value, problem } = readJsonFile(files, path, FILE_BYTES_MAX, fileSchema)
  if (value === undefined) return problem === undefined ? {} : { problem }
  const document = parseSignedDocument(value.document)
  if (document === undefined || verifyText(value.document.header, 'document', []) === 'forged')
    return { problem: `ignoring ${path}: the content does not match its signature` }
  return { stored: { document, highest: value.highest, lost: value.lost } }
}

/** @throws NodeError E_FILE_UNWRITABLE, in which case the file is unchanged */
export function saveDocument(files: Files, stateDirectory: string, stored: StoredDocument): Promise<void> {
  const text = JSON.stringify({ version: FORMAT, ...stored, document: stored.document.signed })
  return files.replace(join(stateDirectory, FILE), `${text}\n`, 0o600)
}

/** @returns undefined if the file is missing, damaged or unreadable */
export function readDocument(files: Files, stateDirectory: string): SharedDocument | undefined {
  return loadDocument(files, stateDirectory).stored?.document
}

/** Returns the configuration with the services that a daemon would start with. */
export function withStoredDocument(files: Files, config: ConfigFile): ConfigFile {
  const services = config.kubernetes === undefined && readDocument(files, config.stateDirectory)?.services
  return services ? { ...config, services: resolveServices(services, config).services } : config
}
