/**
 * Lists the kernel's sockets of connections that end on this host: they correct what the engine believes, and say what a drain
 * waits for. Only services on published addresses that the host accepts count.
 */
import type { Engine } from '../../datapath/engine.ts'
import { boottimeMs } from '../../datapath/linux/libc.ts'
import type { SocketCounters, SocketSource } from '../../datapath/linux/socket-reader.ts'
import type { LocalSockets, SocketScope } from '../../datapath/rules/local-sockets.ts'
import { QuietTable } from './quiet-table.ts'

export interface OwnSocketsOptions {
  sockets: SocketSource
  engine: Pick<Engine, 'state' | 'reconcileLocal'>
  /** Scope of the sockets to be listed; undefined while nothing is served. */
  scope: () => SocketScope | undefined
}

export class OwnSockets {
  readonly #options: OwnSocketsOptions
  readonly #quiet = new QuietTable()

  constructor(options: OwnSocketsOptions) {
    this.#options = options
  }

  /** Lists the sockets; undefined while nothing is served. */
  async list(): Promise<LocalSockets | undefined> {
    const { sockets, scope } = this.#options
    const served = scope()
    return served === undefined ? undefined : await sockets.list(served)
  }

  /** Gives the engine the list. Call it every second, one call at a time; a host without flows is looked at less often. */
  async correct(areFlowsLoad = true): Promise<void> {
    const { sockets, engine } = this.#options
    const scope = this.#options.scope()
    if (scope === undefined) return
    // Entries of flows that have ended stay for minutes; only active flows count.
    const { activeFlows } = engine.state()
    if (!(await this.#quiet.shouldLook(activeFlows === 0))) return
    const begunMs = boottimeMs()
    const found = await sockets.list(scope, activeFlows)
    this.#quiet.looked(found.established, boottimeMs() - begunMs, areFlowsLoad)
    engine.reconcileLocal(found)
  }

  counters(): SocketCounters {
    return this.#options.sockets.counters()
  }
}
