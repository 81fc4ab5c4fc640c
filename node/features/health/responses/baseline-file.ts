/** Keeps the baselines in `responses.json` in the state directory. The file is written only when one changes. */
import { join } from 'node:path'
import { z } from 'zod'
import { setNewest } from '../../../../system/bounded-map.ts'
import { readJsonFile } from '../../../host/files/json-file.ts'
import { Saver } from '../../../host/files/saver.ts'
import type { Files } from '../../../host/files.ts'
import type { Logger } from '../../../base/log.ts'
import type { Warnings } from '../../../base/warnings.ts'
import { baselineSchema, type Baseline } from './baseline.ts'

const FILE = 'responses.json'
const BYTES_MAX = 16 * 1_048_576
/** Baselines per service. Ten addresses are checked at a time, and the least recently used baseline is dropped. */
const BASELINES_MAX = 16

const fileSchema = z.object({
  version: z.literal(1),
  services: z.array(z.tuple([z.string(), z.number(), z.array(z.tuple([z.string(), baselineSchema]))])),
})

/** Identifies a baseline. A service forgets all its baselines when `page` changes. */
export interface BaselineKey {
  readonly service: string
  readonly page: number
  /** The address, and any host name that the check has guessed. */
  readonly place: string
}

export interface BaselineFileParts {
  files: Files
  stateDirectory: string
  log: Pick<Logger, 'info' | 'warn'>
  warnings: Warnings
}

export class BaselineFile {
  readonly #services = new Map<string, { page: number; places: Map<string, Baseline> }>()
  readonly #saver: Saver

  /** Reads the file. A damaged file is logged and ignored. */
  constructor({ files, stateDirectory, log, warnings }: BaselineFileParts, isConfigured: (service: string) => boolean) {
    const path = join(stateDirectory, FILE)
    const { value, problem } = readJsonFile(files, path, BYTES_MAX, fileSchema)
    if (problem !== undefined) log.warn({ event: 'state-file' }, problem)
    for (const [name, page, places] of value?.services ?? [])
      this.#services.set(name, { page, places: new Map(places) })
    const write = (): Promise<void> => {
      for (const name of this.#services.keys()) if (!isConfigured(name)) this.#services.delete(name)
      const services = [...this.#services].map(([name, { page, places }]) => [name, page, [...places]])
      return files.replace(path, `${JSON.stringify({ version: 1, services })}\n`, 0o600)
    }
    this.#saver = new Saver({ write, about: FILE, harm: `${FILE} is out of date`, log, warnings })
  }

  get({ service, page, place }: BaselineKey): Baseline | undefined {
    const known = this.#services.get(service)
    return known?.page === page ? known.places.get(place) : undefined
  }

  set(key: BaselineKey, baseline: Baseline): void {
    const { service, page, place } = key
    const isNew = this.get(key) !== baseline
    if (this.#services.get(service)?.page !== page) this.#services.set(service, { page, places: new Map() })
    const { places } = this.#services.get(service)!
    setNewest(places, place, baseline, BASELINES_MAX)
    if (isNew) void this.#saver.save()
  }

  /** Changes all baselines of a service. */
  update(service: string, change: (baseline: Baseline) => Baseline): void {
    const places = this.#services.get(service)?.places
    if (places === undefined) return
    for (const [place, baseline] of places) places.set(place, change(baseline))
    void this.#saver.save()
  }

  close(): Promise<void> {
    return this.#saver.stop({ once: true })
  }
}
