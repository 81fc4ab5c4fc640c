/**
 * Remembers the `services` of the configuration file that a shared document has replaced, to tell an outdated list from
 * an edit that cannot take effect. It outlasts a restart, and has only hashes, because a check may contain a secret.
 */
import { hash } from 'node:crypto'
import { join } from 'node:path'
import { z } from 'zod'
import type { ConfigFile } from '../../base/config/keys.ts'
import { namesOfCheck } from '../../base/config/named-checks.ts'
import { nameOfEntry } from '../../base/config/ports.ts'
import type { ServiceEntry } from '../../base/config/rule.ts'
import { canonicalEntry } from '../../base/config/service-entries.ts'
import { NodeError } from '../../base/errors.ts'
import { someOf } from '../../base/format.ts'
import type { Logger } from '../../base/log.ts'
import type { Files } from '../../host/files.ts'
import { readJsonFile } from '../../host/files/json-file.ts'

const FILE = 'replaced-services.json'
/** Has space for every key of 1,024 services. */
const FILE_BYTES_MAX = 1_048_576
const EDITS_SHOWN_MAX = 8

/** A hash of each key by service name. `use` stands for the names under which `checks` has the service's check. */
const hashesSchema = z.record(z.string(), z.record(z.string(), z.string()))
type Hashes = z.output<typeof hashesSchema>
const fileSchema = z.object({ node: z.string(), services: hashesSchema })
type Replaced = z.output<typeof fileSchema>

const hashOf = (value: unknown): string => hash('sha256', JSON.stringify(value)).slice(0, 16)
/** A reload compares each service several times. */
const known = new WeakMap<ServiceEntry, Hashes[string]>()

function hashesOf(services: ConfigFile['services'], file: ConfigFile): Hashes {
  const keysOf = (service: ServiceEntry): Hashes[string] => {
    const use = service.check && namesOfCheck(service.check, file)[0]
    const own = known.getOrInsertComputed(service, () => {
      const set = Object.entries(canonicalEntry({ service }) as object).filter(([, value]) => value !== undefined)
      return Object.fromEntries(set.map(([key, value]) => [key, hashOf(value)]))
    })
    return use === undefined ? own : { ...own, use: hashOf(use) }
  }
  return Object.fromEntries((services as ServiceEntry[]).map((service) => [nameOfEntry(service), keysOf(service)]))
}

export function readReplaced(files: Files, stateDirectory: string): Replaced | undefined {
  return readJsonFile(files, join(stateDirectory, FILE), FILE_BYTES_MAX, fileSchema).value
}

/**
 * Names the services and keys that were edited in a file, and do not have their new value in the document.
 * @param inForce the services of the document, resolved for that file
 */
export function ignoredEdits(replaced: Replaced, file: ConfigFile, inForce: ConfigFile['services']): string[] {
  const [before, now, shared] = [replaced.services, hashesOf(file.services, file), hashesOf(inForce, file)].map(
    (hashes) => new Map(Object.entries(hashes)),
  )
  return [...new Set([...now!.keys(), ...before!.keys()])].flatMap((name) => {
    const [old, next, actual] = [before!.get(name), now!.get(name), shared!.get(name)]
    if (next === undefined) return actual === undefined ? [] : `${name} (removed)`
    if (old === undefined && actual === undefined) return `${name} (added)`
    // An edit under `checks` is not an edit of the services that use the check.
    const isEdited = (key: string): boolean =>
      old?.[key] !== next[key] && !(key === 'check' && 'use' in next && old?.['use'] === next['use'])
    const keys = Object.keys({ ...old, ...next }).filter(
      (key) => key !== 'use' && isEdited(key) && actual?.[key] !== next[key],
    )
    return keys.length === 0 ? [] : `${name} (${keys.join(', ')})`
  })
}

export function editsError(edits: readonly string[]): NodeError {
  const names = someOf(edits, EDITS_SHOWN_MAX)
  return new NodeError(
    'E_SERVICES_SHARED',
    `the edit of ${names} in the file is not in force, because the services come from the shared document`,
  )
}

export class ReplacedServices {
  readonly #files: Files
  readonly #directory: string
  readonly #log: Pick<Logger, 'warn'>
  #replaced: Replaced | undefined
  /** What an earlier daemon has recorded. */
  #stored: Replaced | undefined

  constructor(files: Files, stateDirectory: string, log: Pick<Logger, 'warn'>) {
    this.#files = files
    this.#directory = stateDirectory
    this.#log = log
    this.#stored = readReplaced(files, stateDirectory)
  }

  /** Call it when a document comes into force. What an earlier daemon has recorded wins over this file. */
  begin(file: ConfigFile): void {
    this.#replaced ??= this.#stored
    if (this.#replaced === undefined) this.accept(file)
  }

  /** Call it with a file that has no ignored edits. */
  accept(file: ConfigFile): void {
    const replaced = { node: file.name, services: hashesOf(file.services, file) }
    const text = JSON.stringify(replaced)
    if (text === JSON.stringify(this.#replaced)) return
    this.#replaced = replaced
    this.#change((path) => this.#files.replace(path, `${text}\n`, 0o600))
  }

  /** Call it while the file's services are in force. */
  end(): void {
    this.#replaced = this.#stored = undefined
    this.#change((path) => this.#files.remove(path))
  }

  /** See `ignoredEdits`. */
  editsOf(file: ConfigFile, inForce: ConfigFile['services']): string[] {
    return this.#replaced === undefined ? [] : ignoredEdits(this.#replaced, file, inForce)
  }

  #change(change: (path: string) => Promise<void>): void {
    change(join(this.#directory, FILE)).catch((error: unknown) =>
      this.#log.warn({ event: 'document-file', error }, `cannot update ${FILE}`),
    )
  }
}
