/**
 * The CA certificates and programs of the health checks, as they were last read. Services thus change without waiting
 * for a disk. Only the node's own file can name such files (named-checks.ts).
 */
import type { ConfigFile } from '../../base/config/keys.ts'
import type { Files } from '../../host/files.ts'

type Checks = Pick<ConfigFile, 'services' | 'checks'>
/** A certificate or the error of reading it, or whether a program is executable. */
type Found = string | Error | boolean

export class CheckFiles {
  readonly #files: Files
  /** Includes the files of earlier configurations, whose services may still be draining. */
  readonly #found: Map<string, Found>

  /** Call it during the start. */
  constructor(files: Files, file: Checks) {
    this.#files = files
    this.#found = this.#read(file)
  }

  /** Reads the files that a configuration names. Never rejects. */
  async refresh(file: Checks): Promise<void> {
    for (const [key, found] of await this.#files.load(() => this.#read(file))) this.#found.set(key, found)
  }

  readonly readCa: Files['readCa'] = (path) => {
    const found = this.#found.get(`ca ${path}`)
    if (typeof found === 'string') return found
    throw found instanceof Error ? found : new Error(`the configuration file does not name ${path}`)
  }

  readonly isExecutable: Files['isExecutable'] = (path) => this.#found.get(`command ${path}`) === true

  #read({ services, checks = {} }: Checks): Map<string, Found> {
    const found = new Map<string, Found>()
    for (const { ca, command } of [...services.flatMap(({ check }) => check ?? []), ...Object.values(checks)]) {
      if (command !== undefined) found.set(`command ${command}`, this.#files.isExecutable(command))
      try {
        if (ca !== undefined) found.getOrInsertComputed(`ca ${ca}`, () => this.#files.readCa(ca))
      } catch (error) {
        found.set(`ca ${ca}`, error as Error)
      }
    }
    return found
  }
}
