/** The provider's API for floating IPs and DNS records. It is behind the router, so a disconnected node cannot call it. */
import { sameAddresses } from '../../../node/host/dns/provider.ts'
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import { Stack } from '../machine/stack.ts'
import { addressesOf, DNS_NAME, nodesOf } from '../spec.ts'
import type { World } from '../world.ts'
import type { Cloud } from './cloud.ts'

export const API_PORT = 443
const RESPONSE_MS = 80

export type ApiRequest =
  | { call: 'read' }
  | { call: 'assign'; address: string; server: string }
  | { call: 'write-record'; before?: readonly string[]; addresses: readonly string[] }

/** `foreign`: the addresses belong to another account. */
export type Rejection = 'unavailable' | 'rate-limited' | 'locked' | 'foreign'

export interface ApiCall {
  atMs: number
  caller: string
  request: ApiRequest
}

export interface ApiResponse {
  status: 'ok' | 'conflict' | Rejection
  assignments: Record<string, string | undefined>
  record: readonly string[]
}

export class CloudApi {
  /** `down` rejects every request. `wrong` confirms moves that do not happen. */
  readonly faults = new Set<{ kind: 'down' | 'wrong' }>()
  /** The addresses of `DNS_NAME`. */
  record: readonly string[]
  readonly calls: ApiCall[] = []
  /** Answers single calls without carrying them out. */
  rejectionOf: (call: ApiCall) => Rejection | 'ok' | undefined = () => undefined
  /** Delays single calls. A call takes effect even if its caller has given up. */
  delayMsOf: (call: ApiCall) => number = () => 0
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
      const respond = async (call: ApiCall): Promise<void> => {
        const status = this.rejectionOf(call) ?? (await this.#handle(call))
        const response: ApiResponse = {
          status,
          assignments: Object.fromEntries(cloud.assignments),
          record: this.record,
        }
        socket.write(Buffer.from(JSON.stringify(response)))
      }
      socket.onData = (data) => {
        const call = { atMs: scheduler.now(), caller, request: JSON.parse(Buffer.from(data).toString()) as ApiRequest }
        this.calls.push(call)
        scheduler.post(RESPONSE_MS + this.delayMsOf(call), undefined, () => void respond(call))
      }
    })
  }

  has(kind: 'down' | 'wrong'): boolean {
    return this.faults.values().some((fault) => fault.kind === kind)
  }

  async #handle({ caller, request }: ApiCall): Promise<ApiResponse['status']> {
    const { timeline } = this.#world
    if (this.has('down')) return 'unavailable'
    if (request.call === 'assign') {
      timeline.add('api', `${caller} assigns ${request.address} to ${request.server}`)
      await this.#cloud.assign(request.address, request.server, !this.has('wrong'))
    } else if (request.call === 'write-record') {
      if (!sameAddresses(request.before ?? this.record, this.record)) return 'conflict'
      timeline.add('api', `${caller} sets ${DNS_NAME} to ${request.addresses.join(', ')}`)
      this.record = request.addresses
    }
    return 'ok'
  }
}
