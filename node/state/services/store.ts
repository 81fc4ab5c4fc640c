/**
 * The service store: the services in force, from the configuration file or from Kubernetes. Definitions change rarely
 * and backend nodes often, so they are kept apart. Whatever a change does not touch keeps its identity, which is how
 * readers find out what has changed.
 *
 *     source ─▶ store ─▶ state of each service ─▶ routing tables ─▶ snapshot ─▶ datapath
 *                        ../service-states.ts   ../routing
 */
import { isDeepStrictEqual } from 'node:util'
import type { Backends, Service } from './service.ts'
import { ServiceTable } from './table.ts'

/** A service as its source provides it. */
export interface SourcedService extends Service {
  readonly backends?: Backends
}

/** The immutable content of the store. */
export interface StoredServices {
  readonly table: ServiceTable
  /** In the order of `table.all`; undefined for a service whose nodes are known through gossip. */
  readonly backends: readonly (Backends | undefined)[]
}

export function definitionOf(sourced: SourcedService): Service {
  // What is cached for the service stays valid.
  if (!('backends' in sourced)) return sourced
  const { backends, ...definition } = sourced
  return backends === undefined ? definition : { ...definition, hasBackends: true }
}

interface Entry {
  readonly service: Service
  readonly backends: Backends | undefined
}

export class ServiceStore {
  #entries = new Map<string, Entry>()
  /** Undefined after a definition has changed. */
  #current: StoredServices | undefined

  constructor(services: readonly SourcedService[] = []) {
    this.replace(services)
  }

  /** The same object as long as nothing changes. */
  get current(): StoredServices {
    if (this.#current !== undefined) return this.#current
    const entries = [...this.#entries.values()]
    const table = new ServiceTable(entries.map(({ service }) => service))
    return (this.#current = { table, backends: entries.map(({ backends }) => backends) })
  }

  /** Adds a service or replaces the one with its name. Its ports must not overlap those of another at the same VIP. */
  upsert(sourced: SourcedService): void {
    const [service, { backends }] = [definitionOf(sourced), sourced]
    const known = this.#entries.get(service.name)
    if (known === undefined || !isDeepStrictEqual(service, known.service)) {
      this.#entries.set(service.name, { service, backends })
      this.#current = undefined
    } else if (!isDeepStrictEqual(backends, known.backends)) {
      this.#entries.set(service.name, { service: known.service, backends })
      const before = this.#current
      this.#current = before && {
        ...before,
        backends: before.backends.with(before.table.placeOf(service.name), backends),
      }
    }
  }

  remove(name: string): void {
    if (this.#entries.delete(name)) this.#current = undefined
  }

  /** Makes the store hold exactly these services, in this order. */
  replace(services: readonly SourcedService[]): void {
    const names = new Set(services.map(({ name }) => name))
    for (const name of this.#entries.keys()) if (!names.has(name)) this.remove(name)
    for (const service of services) this.upsert(service)
    if (this.#entries.keys().every((name, place) => name === services[place]!.name)) return
    this.#entries = new Map(services.map(({ name }) => [name, this.#entries.get(name)!]))
    this.#current = undefined
  }
}
