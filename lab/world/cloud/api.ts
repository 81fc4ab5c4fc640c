/** The provider's API for floating IPs and DNS records. It is behind the router, so a disconnected node cannot call it. */
import { sameAddresses } from '../../../node/host/dns/provider.ts'
import { Stack } from '../machine/stack.ts'
import { addressesOf, DNS_NAME, nodesOf } from '../spec.ts'
import type { World } from '../world.ts'
import { formatIpv4 } from '../../../system/ip/bytes.ts'
import type { Cloud } from './cloud.ts'

export const API_PORT = 443
const RESPONSE_MS = 80

export type ApiRequest =
  | { call: 'read' }
  | { call: 'assign'; address: string; server: string }
  | { call: 'write-record'; before: readonly string[]; addresses: readonly string[] }

export interface ApiResponse {
  status: 'ok' | 'unavailable' | 'conflict'
  assignments: Record<string, string | undefined>
  record: readonly string[]
}

export class CloudApi {
  /** `down` rejects every request. `wrong` confirms moves that do not happen. */
  readonly faults = new Set<{ kind: 'down' | 'wrong' }>()
  /** The addresses of `DNS_NAME`. */
  record: readonly string[]
  readonly #world: World
  readonly #cloud: Cloud

  constructor(world: World, cloud: Cloud) {
    const { spec, topology, scheduler } = world
    this.#world = world
    this.#cloud = cloud
    this.record = addressesOf(spec).slice(0, 1)
    const stack = new Stack('api', [topology.api], scheduler, world.random('api'))
    stack.tcp.listeners.set(API_PORT, (socket) => {
      const caller = nodesOf(spec).find(({ publicAddress }) => publicAddress === formatIpv4(socket.tuple.remote))!.name
      const respond = async (data: Uint8Array): Promise<void> => {
        const status = await this.#handle(caller, JSON.parse(Buffer.from(data).toString()) as ApiRequest)
        const response: ApiResponse = {
          status,
          assignments: Object.fromEntries(cloud.assignments),
          record: this.record,
        }
        socket.write(Buffer.from(JSON.stringify(response)))
      }
      socket.onData = (data) => scheduler.post(RESPONSE_MS, undefined, () => void respond(data))
    })
  }

  has(kind: 'down' | 'wrong'): boolean {
    return this.faults.values().some((fault) => fault.kind === kind)
  }

  async #handle(caller: string, request: ApiRequest): Promise<ApiResponse['status']> {
    const { timeline } = this.#world
    if (this.has('down')) return 'unavailable'
    if (request.call === 'assign') {
      timeline.add('api', `${caller} assigns ${request.address} to ${request.server}`)
      await this.#cloud.assign(request.address, request.server, !this.has('wrong'))
    } else if (request.call === 'write-record') {
      if (!sameAddresses(request.before, this.record)) return 'conflict'
      timeline.add('api', `${caller} sets ${DNS_NAME} to ${request.addresses.join(', ')}`)
      this.record = request.addresses
    }
    return 'ok'
  }
}
