/**
 * Finds the failing TCP servers that answer nothing, so that panic mode does not use them (policy/eligibility.ts). A
 * failed check cannot show that, because the check may be wrong or the server overloaded. The server's sockets can. A
 * server is hung if it has answered on no connection for `SILENT_MS`, and for that long either
 *
 *   - a connection has been in its accept queue, or
 *   - several clients have waited for their first response, while its checks time out.
 */
import type { HostSockets } from '../../../host/sockets.ts'
import type { Service } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'

const SILENT_MS = 5_000
/** Fewer requests may be incomplete ones of scanners. */
const REQUESTS_MIN = 3
/** A hung server gets no new clients, and the waiting clients give up. The verdict outlasts them by this time. */
const HOLD_MS = 60_000
/** The pause after a scan is a multiple of its duration, within limits. */
const PAUSE = { factor: 50, msMin: 2_000, msMax: 10_000 }

export interface FailingServer {
  /** Has the port on which the server listens. */
  readonly service: Pick<Service, 'name' | 'port' | 'targetPort'>
  /** Whether the latest run of each failing check timed out. */
  readonly isTimeout: boolean
}

export interface HungServersOptions {
  activity: HostSockets['activity']
  failing: () => readonly FailingServer[]
  table: () => Pick<ServiceTable, 'find' | 'vipOf'>
  nowMs: () => number
  onChange: (service: string, isHung: boolean) => void
  failed: (error: unknown) => void
}

export class HungServers {
  readonly #options: HungServersOptions
  #names: readonly string[] = []
  /** Time at which each hung server last had waiting clients. */
  #waitedMs = new Map<string, number>()
  #dueMs = -Infinity

  constructor(options: HungServersOptions) {
    this.#options = options
  }

  /** Names of the services whose servers are hung; the same array until they change. */
  get names(): readonly string[] {
    return this.#names
  }

  /** Starts a scan if one is due. The sockets are not read while all checks pass. */
  tick(): void {
    if (this.#options.nowMs() >= this.#dueMs) void this.#scan()
  }

  async #scan(): Promise<void> {
    const { nowMs, failed, onChange } = this.#options
    const startedMs = nowMs()
    this.#dueMs = Infinity
    const names = await this.#findHung(startedMs).catch((error: unknown): string[] => {
      failed(error)
      return []
    })
    this.#dueMs = nowMs() + Math.min(PAUSE.msMax, Math.max(PAUSE.msMin, PAUSE.factor * (nowMs() - startedMs)))
    for (const name of new Set(names).symmetricDifference(new Set(this.#names))) {
      this.#names = names
      onChange(name, names.includes(name))
    }
  }

  async #findHung(nowMs: number): Promise<string[]> {
    const before = this.#waitedMs
    this.#waitedMs = new Map()
    return (await this.#countConnections()).flatMap(({ service: { name }, isTimeout, answered, queued, requested }) => {
      if (answered > 0) return []
      const waitedMs = requested >= REQUESTS_MIN ? nowMs : (before.get(name) ?? -Infinity)
      if (isTimeout && nowMs - waitedMs < HOLD_MS) this.#waitedMs.set(name, waitedMs)
      return queued > 0 || this.#waitedMs.has(name) ? name : []
    })
  }

  /** Counts each failing server's connections with a recent answer or a long wait. */
  async #countConnections() {
    const table = this.#options.table()
    const servers = this.#options.failing().map((server) => ({ ...server, answered: 0, queued: 0, requested: 0 }))
    if (servers.length === 0) return servers
    const byPort = Map.groupBy(servers, ({ service }) => service.port)
    await this.#options.activity([...byPort.keys()], ({ address, port, type, ageMs }) => {
      if (type === 'answered' ? ageMs >= SILENT_MS : ageMs < SILENT_MS) return
      for (const server of byPort.get(port) ?? []) {
        const { name, targetPort } = server.service
        // Services on different VIPs can share a port.
        if (targetPort !== undefined || table.find('tcp', port, table.vipOf(address))?.name === name) server[type]++
      }
    })
    return servers
  }
}
