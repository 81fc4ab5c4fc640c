/**
 * Observes which ports of this node's IPs are in use, in node-IP mode: listening sockets, the hostPorts of its pods and
 * other DNAT rules. The Lease holder asks for them (port-reports.ts), and this node guards them (port-filter.ts).
 */
import { isDeepStrictEqual } from 'node:util'
import type { IPod } from 'kubernetes-models/v1'
import type { PortGuard } from '../../../datapath/host/plan.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { readChains } from '../../../system/linux/nft-chains.ts'
import { nftGeneration } from '../../../system/linux/nft-generation.ts'
import { ListenerTable } from '../../../system/sockets/listeners.ts'
import { canonicalIp } from '../../base/config/ip.ts'
import { FRONTENDS_MAX } from '../../base/config/service-rules.ts'
import { errorLines } from '../../base/errors.ts'
import type { ApiClient } from './client.ts'
import { dnatPortsIn } from './dnat-rules.ts'
import { parsePortId, portId, type KubeObjects, type KubeService } from './objects.ts'
import type { PortUser } from './port-reports.ts'
import { ipsOfNodes, isListedAt, portGuardOf, portsOfOwnPods, type PodPorts, type PortsConfig } from './port-users.ts'
import { Reflector } from './reflector.ts'
import { inTimeSlices, type Steps } from './time-slices.ts'

/** A new server is guarded after at most this time. */
const SCAN_MS = 2_000
/** A closed port still counts for this time, so that a waiting Service does not get it while its server restarts. */
const LINGER_MS = 30_000
/** First port of Linux's default ephemeral range. A UDP socket there is usually a client that closes it at once. */
const EPHEMERAL_FIRST = 32_768
/** After listing the ruleset, wait this many times as long. The listing takes seconds with thousands of Services. */
const RULES_REST_FACTOR = 10

export interface HostPortsOptions {
  config: PortsConfig
  client: ApiClient
  objects: () => KubeObjects
  /** Called with the reason when a task fails, and with undefined when it succeeds. */
  failed: (task: string, reason: string | undefined) => void
  nowMs: () => number
}

export class HostPorts {
  /** The same object as long as it does not change; undefined before the first scan. */
  guard: PortGuard | undefined
  /** The users of the ports, by port id; the same object as long as the ports do not change. */
  used: ReadonlyMap<string, PortUser> = new Map()
  readonly #options: HostPortsOptions
  readonly #pods: Reflector<IPod, PodPorts>
  readonly #table = new ListenerTable()
  /** Time at which each server's port was last seen. */
  readonly #seenMs = new Map<string, number>()
  #sockets: ReadonlySet<string> = new Set()
  /** The ports of pods that their own Service uses too. */
  #shared: ReadonlySet<string> = new Set()
  #rules = { ids: new Set<string>(), generation: undefined as number | undefined, restsUntilMs: -Infinity, isDue: true }
  /** Why the last listing failed. */
  #rulesError: Error | undefined
  #guarded: { objects: KubeObjects; used: ReadonlyMap<string, PortUser> } | undefined
  #ownIps: ReadonlySet<string> = new Set()
  #scanning: Promise<void> = Promise.resolve()
  #waiting: Promise<void> | undefined
  #scannedMs = -Infinity
  #isClosed = false

  constructor(options: HostPortsOptions) {
    const { config, client, failed } = options
    this.#options = options
    this.#pods = new Reflector({
      client,
      path: '/api/v1/pods',
      selectors: { fieldSelector: `spec.nodeName=${config.name},status.phase!=Succeeded,status.phase!=Failed` },
      reduce: hostPortsOf,
      changed: () => (this.#scannedMs = -Infinity),
      failed: (reason) => failed('pods', reason && `cannot watch pods for their hostPorts: ${reason}`),
    })
    void this.#pods.run()
  }

  tick(): void {
    if (this.#options.nowMs() - this.#scannedMs >= SCAN_MS) void this.#scanSoon()
  }

  /** Returns the ports in use from a scan that starts after the call. Never rejects. */
  async current(): Promise<ReadonlyMap<string, PortUser>> {
    this.#rules.isDue = true
    await this.#scanSoon()
    // A UDP server that has just started cannot be told from a client yet.
    const used = new Map(this.used)
    for (const id of this.#sockets) if (!used.has(id) && !this.#shared.has(id)) used.set(id, 'a process')
    return used
  }

  /** Whether this node must leave the Service to the others, because the port is in use here. */
  excludes(service: KubeService): boolean {
    return !isListedAt(service, this.#ownIps) && service.assigned.ports.some((id) => this.used.has(id))
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#scanning
    this.#table.close()
  }

  #scanSoon(): Promise<void> {
    this.#scannedMs = this.#options.nowMs()
    this.#waiting ??= this.#scanning = this.#scanAfter(this.#scanning)
    return this.#waiting
  }

  async #scanAfter(previous: Promise<void>): Promise<void> {
    const { failed } = this.#options
    await previous
    this.#waiting = undefined
    if (this.#isClosed) return
    try {
      await this.#scan()
      failed('ports', undefined)
    } catch (error) {
      failed('ports', `cannot find the host's ports: ${errorLines(error)[0]}`)
    }
  }

  async #scan(): Promise<void> {
    const { config } = this.#options
    const objects = this.#options.objects()
    this.#ownIps = ipsOfNodes(objects.nodes.filter(({ name }) => name === config.name))
    const listeners = await this.#table.read(['tcp', 'udp'])
    await inTimeSlices(this.#noteSockets(listeners.portsAt([...this.#ownIps])))
    await this.#readRules()
    const used = await inTimeSlices(this.#users(objects))
    if (!isDeepStrictEqual(used, this.used)) this.used = used
    await this.#updateGuard(objects)
    // Thrown last, because the sockets must be guarded even if the rules cannot be listed.
    if (this.#rulesError !== undefined) throw this.#rulesError
  }

  *#noteSockets(ports: Iterable<{ protocol: string; port: number }>): Steps<void> {
    const nowMs = this.#options.nowMs()
    const sockets = new Set<string>()
    for (const one of ports) {
      const id = portId(one)
      sockets.add(id)
      yield
      if (one.protocol === 'udp' && one.port >= EPHEMERAL_FIRST && !this.#sockets.has(id)) continue
      // Docker and CRI-O open a socket for each of their DNAT rules, which the guard must not disable.
      if (!this.#seenMs.has(id)) this.#rules.isDue = true
      this.#seenMs.set(id, nowMs)
    }
    this.#sockets = sockets
    for (const [id, atMs] of this.#seenMs) if (nowMs - atMs >= LINGER_MS) this.#seenMs.delete(id)
  }

  async #readRules(): Promise<void> {
    const { nowMs } = this.#options
    const [rules, startedMs] = [this.#rules, nowMs()]
    if (!rules.isDue || startedMs < rules.restsUntilMs) return
    rules.isDue = false
    const generation = nftGeneration()
    if (generation !== undefined && generation === rules.generation) return
    try {
      rules.ids = await inTimeSlices(dnatPortsIn(await listNatTables(), this.#ownIps))
      rules.generation = generation
      this.#rulesError = undefined
    } catch (error) {
      rules.isDue = true
      this.#rulesError = error as Error
    } finally {
      rules.restsUntilMs = nowMs() + RULES_REST_FACTOR * (nowMs() - startedMs)
    }
  }

  /** A DNAT rule takes precedence over a socket, as it does for a packet. */
  *#users({ services }: KubeObjects): Steps<Map<string, PortUser>> {
    const used = new Map<string, PortUser>()
    const pods = new Map<string, PodPorts>()
    for (const id of this.#seenMs.keys()) used.set(id, 'a process')
    for (const id of this.#rules.ids) used.set(id, 'a DNAT rule')
    for (const pod of this.#pods.items.values()) {
      for (const { id } of pod.ports.filter(({ ip }) => ip === undefined || this.#ownIps.has(ip))) {
        pods.set(id, pod)
        if (!pod.isHostNetwork) used.set(id, 'a hostPort')
      }
      yield
    }
    this.#shared = yield* portsOfOwnPods(this.#options.config, services, pods)
    for (const id of this.#shared) used.delete(id)
    return used
  }

  async #updateGuard(objects: KubeObjects): Promise<void> {
    const { used } = this
    if (this.#guarded?.objects === objects && this.#guarded.used === used) return
    const [listening, translated] = [new Set<string>(), new Set<string>()]
    for (const [id, user] of used) (user === 'a process' ? listening : translated).add(id)
    const guard = await inTimeSlices(portGuardOf(this.#options.config, objects, { listening, translated }))
    if (!isDeepStrictEqual(guard, this.guard)) this.guard = guard
    this.#guarded = { objects, used }
  }
}

/** Omits kube-proxy's own tables, whose listing exceeds the command timeout with hundreds of Services. */
async function listNatTables(): Promise<string> {
  const commands = createCommands()
  let text = ''
  for (const { family, name } of (await readChains(commands)).natTables)
    if (name !== 'kube-proxy') text += await commands.run('nft', ['--terse', 'list', 'table', family, name])
  return text
}

export function hostPortsOf({ metadata, spec }: IPod): PodPorts | undefined {
  if (spec === undefined) return undefined
  const ports = [...spec.containers, ...(spec.initContainers ?? [])]
    .flatMap((container) => container.ports ?? [])
    .filter(({ hostPort }) => hostPort)
    .slice(0, FRONTENDS_MAX)
    .map(({ protocol, hostPort, hostIP = '' }) => ({
      id: portId({ protocol, port: hostPort! }),
      ...(!['', '0.0.0.0', '::'].includes(hostIP) && { ip: canonicalIp(hostIP) }),
    }))
    .filter(({ id }) => parsePortId(id).protocol !== 'sctp')
  const { namespace = '', labels = {} } = metadata ?? {}
  return ports.length > 0 ? { namespace, labels, isHostNetwork: spec.hostNetwork === true, ports } : undefined
}
