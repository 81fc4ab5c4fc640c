/** The state of an emulated cloud account, which all APIs share: servers, floating IPs, moves and the injected fault. */

/**
 * - `expired`, `rate-limited`, `outage`: every request fails
 * - `locked`: every assignment is rejected
 * - `foreign`: the floating IPs belong to another project
 * - `ineffective`: the next assignment succeeds, but moves nothing, as a later read shows. The fault then ends
 */
export type Fault = 'expired' | 'rate-limited' | 'locked' | 'foreign' | 'outage' | 'ineffective'

export interface CloudServer {
  name: string
  /** The first IPv4 address is the primary one. */
  addresses: readonly string[]
  mac: string
  anchor?: string | undefined
}

export interface AccountOptions {
  servers: readonly CloudServer[]
  addresses: readonly { address: string; server?: string | undefined }[]
  /** Moves an address in the network, or unassigns it. Not called for the initial assignments. */
  move: (address: string, server: string | undefined) => Promise<void>
}

export interface FloatingIp {
  id: number
  address: string
  /** Name of the server that has the address. */
  server: string | undefined
  isMoving: boolean
}

export interface Action {
  id: number
  ip: FloatingIp
  state: 'running' | 'done' | 'failed'
  started: string
  finished: string | null
}

export interface ApiRequest {
  method: string
  url: URL
  authorization: string
  body: string
}

export interface ApiResponse {
  status: number
  headers: Record<string, string>
  body: string
}

/** One provider's API for an account. */
export interface Emulator {
  /** Path of the base URL. */
  basePath: string
  keyFileText: string
  idOf(server: string): string
  respond(request: ApiRequest): Promise<ApiResponse> | ApiResponse
  /** Changes an assignment as the operator would. */
  reassign(ip: FloatingIp, server: string | undefined): Promise<void>
  close?(): Promise<void>
}

const FIRST_SERVER_ID = 1_001
const FIRST_ADDRESS_ID = 4_001

export class Account {
  fault: Fault | undefined
  readonly servers: readonly (CloudServer & { id: number })[]
  readonly ips: readonly FloatingIp[]
  /** The floating IPs and the names of the servers that Hetzner lists as blocked. */
  readonly blocked = new Set<string>()
  readonly actions: Action[] = []
  readonly move: AccountOptions['move']

  constructor({ servers, addresses, move }: AccountOptions) {
    this.servers = servers.map((server, i) => ({ ...server, id: FIRST_SERVER_ID + i }))
    this.ips = addresses.map(({ address, server }, i) => ({
      id: FIRST_ADDRESS_ID + i,
      address,
      server,
      isMoving: false,
    }))
    this.move = move
  }

  /** The floating IPs that the credentials can see. */
  get visibleIps(): readonly FloatingIp[] {
    return this.fault === 'foreign' ? [] : this.ips
  }

  idOf(name: string | undefined): number | undefined {
    return this.servers.find((server) => server.name === name)?.id
  }

  isLocked(ip: FloatingIp): boolean {
    return ip.isMoving || this.fault === 'locked'
  }

  /** Returns whether an accepted assignment takes effect, and ends the fault `ineffective`. */
  takesEffect(): boolean {
    if (this.fault !== 'ineffective') return true
    this.fault = undefined
    return false
  }

  /** Starts an asynchronous assignment. Until it has finished, the address is locked and lists its old server. */
  startAction(ip: FloatingIp, server: string | undefined): Action {
    const action: Action = { id: this.actions.length + 1, ip, state: 'running', started: timestamp(), finished: null }
    this.actions.push(action)
    const end = (state: Action['state']): void => void Object.assign(action, { state, finished: timestamp() })
    if (!this.takesEffect()) end('done')
    else {
      this.assign(ip, server).then(
        () => end('done'),
        () => end('failed'),
      )
    }
    return action
  }

  async assign(ip: FloatingIp, server: string | undefined): Promise<void> {
    ip.isMoving = true
    try {
      await this.move(ip.address, server)
      ip.server = server
    } finally {
      ip.isMoving = false
    }
  }
}

export function timestamp(): string {
  return new Date().toISOString()
}
