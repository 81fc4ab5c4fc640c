/**
 * Warns while local clients stay on a node that should not serve them, for lack of `localClients` or of eBPF. Most
 * sites have no such clients, so the warning needs evidence: a VIP is the host's resolver, or a program has recently
 * held a connection to the service at a VIP.
 */
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { TCP_ESTABLISHED, type LocalSockets } from '../../../../system/sockets/local-sockets.ts'
import { withCode, type Condition } from '../../../base/conditions/condition.ts'
import { hasGate } from '../../../base/config/gates.ts'
import { localClientsObstacle } from '../../../base/config/local-clients.ts'
import { someOf } from '../../../base/format.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'

/** A connection counts if two samples have it. No health check lasts that long. */
const SAMPLE_MS = 35_000
const SAMPLED_MAX = 1_024
const REMEMBERED_MS = 3_600_000
const DNS_PORT = 53

export interface LocalClientUseParts {
  clusterState: () => Pick<ClusterState, 'config' | 'plan' | 'services'>
  hasBpf: boolean
  resolvers: () => readonly string[]
  /** Whether this node is not eligible for a service at a VIP, and a peer is. */
  shouldLeave: (service: string, vip: string) => boolean
  nowMs: () => number
}

export class LocalClientUse {
  readonly #parts: LocalClientUseParts
  #sample = { atMs: -Infinity, connections: new Set<string>() }
  /** By service name. */
  readonly #used = new Map<string, { vip: string; atMs: number }>()

  constructor(parts: LocalClientUseParts) {
    this.#parts = parts
  }

  /** Call it with every list of the local servers' sockets. */
  observe({ client, vip: server, ports, state }: LocalSockets): void {
    const { clusterState, resolvers, nowMs } = this.#parts
    const atMs = nowMs()
    if (atMs - this.#sample.atMs < SAMPLE_MS || this.#obstacle() === undefined) return
    const { plan, services } = clusterState()
    const vips = new Map(plan.vips.map((vip) => [ipNumber(vip), vip]))
    const note = (protocol: 'tcp' | 'udp', port: number, vip: string | undefined): void => {
      const service = services.table.find(protocol, port, vip)
      // With eBPF, the clients of a service with a gate need no key.
      if (vip && service && !(this.#parts.hasBpf && hasGate(service))) this.#used.set(service.name, { vip, atMs })
    }
    for (const resolver of resolvers()) if (plan.vips.includes(resolver)) note('udp', DNS_PORT, resolver)
    const connections = new Set<string>()
    for (let i = 0; i < client.length && connections.size < SAMPLED_MAX; i++) {
      if (client[i] !== server[i] || state[i] !== TCP_ESTABLISHED) continue
      const key = `${server[i]} ${ports[i]}`
      connections.add(key)
      if (this.#sample.connections.has(key)) note('tcp', ports[i]! & 0xffff, vips.get(server[i]!))
    }
    this.#sample = { atMs, connections }
    for (const [name, use] of this.#used) if (atMs - use.atMs > REMEMBERED_MS) this.#used.delete(name)
  }

  get conditions(): Condition[] {
    const { clusterState, shouldLeave } = this.#parts
    const obstacle = this.#obstacle()
    const names = [...this.#used]
      .filter(([name, { vip }]) => clusterState().services.table.placeOf(name) >= 0 && shouldLeave(name, vip))
      .map(([name]) => name)
    if (obstacle === undefined || names.length === 0) return []
    const text = `clients on this node use ${someOf(names)}, but reach no peer while this node is out of service`
    return withCode('local-clients-stay', [`${text}, because ${obstacle.why}: ${obstacle.remedy}`])
  }

  /** An explicit `localClients: false` is the operator's choice. */
  #obstacle() {
    const { config } = this.#parts.clusterState()
    const isWanted = config.localClients !== false && config.kubernetes === undefined
    return isWanted ? localClientsObstacle(config, this.#parts.hasBpf) : undefined
  }
}
