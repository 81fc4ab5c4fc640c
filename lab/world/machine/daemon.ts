/** One run of `dpr node start` on a simulated machine, with the signals and the control API of its process. */
import { EventEmitter } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseConfig } from '../../../node/base/config/config.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { createLogger } from '../../../node/base/log.ts'
import { runDaemon } from '../../../node/daemon/daemon.ts'
import { startEarly } from '../../../node/daemon/start/early-start.ts'
import type { HostProcess } from '../../../node/host/process.ts'
import { supervisorOf } from '../../../node/host/process/supervisor.ts'
import type { Route, Routes } from '../../../node/host/servers.ts'
import { simulatedFiles } from '../host/files.ts'
import { simulatedHost } from '../host/simulated-host.ts'
import { SimulatedProcess } from '../time/scheduler.ts'
import type { World } from '../world.ts'
import type { SimulatedNode } from './node.ts'

/** Time for Node.js to load the early start, and the least and most for the rest of the daemon. */
const LOAD_MS = { early: 250, min: 300, max: 1_500 }
const REQUEST_MS = 5_000
/** The parts of a log line that a timeline omits. The version would make a trace depend on the commit. */
const NOISE = /^\S+ (?:INFO)? *| (?:id|version|incarnation)=\S+|\n/gu
const NODE_ID = /12D3Koo\w+/gu

export class SimulatedDaemon {
  readonly process: SimulatedProcess
  /** Whether the daemon has told its supervisor that it serves. */
  isReady = false
  readonly #world: World
  readonly #node: SimulatedNode
  readonly #signals = new EventEmitter()
  #routes: Routes | undefined

  constructor(world: World, node: SimulatedNode) {
    this.#world = world
    this.#node = node
    this.process = new SimulatedProcess(world.scheduler)
    this.process.onUncaught = (error) => this.#die(error)
    this.process.post(() => void this.#run().catch((error: unknown) => this.#die(error)), LOAD_MS.early)
  }

  signal(name: 'SIGTERM' | 'SIGHUP'): void {
    this.process.post(() => this.#signals.emit(name) || this.process.exit())
  }

  /** Calls the control API. @throws NodeError E_SOCKET_UNREACHABLE without a response, or the route's error */
  get<T>(path: string): Promise<T> {
    return this.#request(path, (route) => route.get!({}, { type: () => undefined }))
  }

  post<T>(path: string, body: Record<string, unknown> = {}): Promise<T> {
    return this.#request(path, (route) => route.post!(body))
  }

  #request<T>(path: string, handle: (route: Route) => unknown): Promise<T> {
    const { scheduler } = this.#world
    const { promise, resolve, reject } = Promise.withResolvers<T>()
    const unreachable = (): void => reject(new NodeError('E_SOCKET_UNREACHABLE', `${this.#node.name} does not respond`))
    const routes = this.process.state === 'exited' ? undefined : this.#routes
    scheduler.post(routes === undefined ? 0 : REQUEST_MS, undefined, unreachable)
    const respond = async (route: Route): Promise<void> => {
      try {
        const value = (await handle(route)) as T
        scheduler.post(0, undefined, () => resolve(value))
      } catch (error) {
        scheduler.post(0, undefined, () => reject(error))
      }
    }
    if (routes !== undefined) this.process.post(() => void respond(routes[path]!))
    return promise
  }

  async #run(): Promise<void> {
    const host = simulatedHost(this.#node, this.process, {
      process: this.#hostProcess(),
      files: simulatedFiles(this.#node, (path) => {
        if (this.isReady) this.#world.fail(this.#node.name, new Error(`${path} has blocked the main thread`))
      }),
      control: (_, routes) => ({
        start: async () => void (this.#routes = routes),
        stop: async () => (this.#routes = undefined),
      }),
    })
    const read = () => parseConfig(JSON.stringify(this.#node.config), '/etc/dpr/config.yaml', {})
    const config = read()
    const early = await startEarly(host, config)
    await sleep(LOAD_MS.min + Math.random() ** 2 * (LOAD_MS.max - LOAD_MS.min))
    await runDaemon(host, config, { path: '/etc/dpr/config.yaml', read }, true, early)
    this.process.exit()
  }

  #hostProcess(): HostProcess {
    const write = (line: string): void =>
      this.#world.timeline.add(
        this.#node.name,
        line.replaceAll(NOISE, '').replaceAll(NODE_ID, (id) => this.#world.names.get(id) ?? id),
      )
    return {
      pid: 1_000,
      env: {},
      supervisor: { ...supervisorOf({}), ready: () => void (this.isReady = true) },
      createLogger: ({ level }) => createLogger({ level, format: 'pretty' }, { write }),
      preflight: async () => undefined,
      lock: async () => ({ release: async () => undefined }),
      onSignal: (signal, listener) => void this.#signals.on(signal, listener),
      onUncaught: (listener) => void (this.process.onUncaught = listener),
      isAtTerminal: () => false,
      isHostShuttingDown: async () => false,
      die: (error) => this.#die(error),
    }
  }

  #die(error: unknown): void {
    this.#world.fail(this.#node.name, error)
    this.process.exit()
  }
}
