/**
 * The network of an emulated cloud. It takes over the router of a lab with `network: 'provider'`, whose hosts have /32
 * addresses, and adds floating IPs that move only after a delay. rules.ts describes what happens to packets.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { inNamespace, runOk } from '../command.ts'
import type { Lab } from '../lab.ts'
import { CLIENT_ADDRESS, CLIENT_GATEWAY, type LabHostPlan } from '../spec.ts'
import {
  anchorOf,
  API_ADDRESS,
  hostNumber,
  PUBLIC_CLIENT_ADDRESS,
  routerRules,
  type Binding,
  type LabDelivery,
} from './rules.ts'

/** The course of a move. Until its first step, the old server keeps the address. */
export interface MoveBehavior {
  /** Time from the request until the last step. */
  moveMs: number
  /** Time for which no server has the address, just before the new server gets it. */
  blackoutMs?: number
  /** Switches the source filter `skewMs` before or after the routing. By default, both switch at once. */
  filter?: { order: 'before' | 'after'; skewMs: number }
}

export interface CloudNetworkOptions {
  delivery: LabDelivery
  /** Whether hosts can reach a floating IP. Default: true. */
  hairpin?: boolean | undefined
  /** The floating IPs, each with the host that has it at first. */
  addresses: readonly { address: string; server?: string | undefined }[]
  behavior: MoveBehavior
}

export interface Move {
  readonly address: string
  /** Undefined if the address is being unassigned. */
  readonly server: string | undefined
  /** Times in ms since the epoch. */
  readonly requestedMs: number
  finishedMs: number | undefined
}

/** Returns the changes of a move, each with its time after the request. */
export function moveSteps(
  { moveMs, blackoutMs = 0, filter }: MoveBehavior,
  server: string | undefined,
): { atMs: number; change: Partial<Binding> }[] {
  const switchMs = moveMs - (filter?.skewMs ?? 0)
  const half = filter?.order === 'before' ? { sender: server } : { receiver: server }
  return [
    ...(blackoutMs > 0 ? [{ atMs: switchMs - blackoutMs, change: { receiver: undefined, sender: undefined } }] : []),
    ...(filter === undefined ? [] : [{ atMs: switchMs, change: half }]),
    { atMs: moveMs, change: { receiver: server, sender: server } },
  ]
}

export class CloudNetwork {
  readonly delivery: LabDelivery
  /** Applies to moves that are requested from now on. */
  behavior: MoveBehavior
  /** All moves so far, in the order of their requests. */
  readonly moves: Move[] = []
  readonly #lab: Lab
  readonly #hairpin: boolean
  readonly #bindings: Map<string, Binding>
  readonly #closed = new AbortController()
  #partitioned: readonly string[] = []
  #released = Promise.resolve()
  #lastUpdate: Promise<unknown> = Promise.resolve()

  private constructor(lab: Lab, { delivery, hairpin = true, addresses, behavior }: CloudNetworkOptions) {
    this.delivery = delivery
    this.behavior = behavior
    this.#lab = lab
    this.#hairpin = hairpin
    this.#bindings = new Map(addresses.map(({ address, server }) => [address, { receiver: server, sender: server }]))
  }

  static async start(lab: Lab, options: CloudNetworkOptions): Promise<CloudNetwork> {
    const network = new CloudNetwork(lab, options)
    await network.#build()
    await network.#update()
    return network
  }

  anchorOf(host: string): string | undefined {
    return anchorOf(this.#lab.host(host), this.delivery)
  }

  /** The host to which packets for a floating IP are routed now. */
  receiverOf(address: string): string | undefined {
    return this.#bindings.get(address)?.receiver
  }

  /** Moves an address as `behavior` says. Resolves after the last step, or when the network is closed. */
  async move(address: string, server: string | undefined): Promise<void> {
    const move: Move = { address, server, requestedMs: Date.now(), finishedMs: undefined }
    this.moves.push(move)
    const { signal } = this.#closed
    await this.#released
    let previousMs = 0
    for (const { atMs, change } of moveSteps(this.behavior, server)) {
      // Each pause is relative, so a starved process cannot skip a phase.
      await sleep(Math.max(0, atMs - previousMs), undefined, { signal }).catch(() => undefined)
      if (signal.aborted) return
      previousMs = atMs
      await this.bind(address, change)
    }
    move.finishedMs = Date.now()
  }

  /** Keeps new moves from starting until the returned function is called. */
  holdMoves(): () => void {
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#released = promise
    this.#closed.signal.addEventListener('abort', () => resolve())
    return resolve
  }

  /** Changes an address's routing or source filter at once. */
  bind(address: string, change: Partial<Binding>): Promise<void> {
    Object.assign(this.#bindings.get(address)!, change)
    return this.#update()
  }

  /** Separates these hosts from the others; an empty list heals the partition. All hosts reach the client and the API. */
  partition(hosts: readonly string[]): Promise<void> {
    this.#partitioned = hosts
    return this.#update()
  }

  /** Abandons the moves in progress. Call it before the lab is removed. */
  async close(): Promise<void> {
    this.#closed.abort()
    await this.#lastUpdate
  }

  async #update(): Promise<void> {
    const update = this.#lastUpdate.then(() => {
      const input = routerRules({
        hosts: this.#lab.hosts,
        delivery: this.delivery,
        hairpin: this.#hairpin,
        bindings: this.#bindings,
        partitioned: this.#partitioned,
      })
      return runOk(inNamespace(this.#lab.namespace('router'), ['nft', '-f', '-']), { input })
    })
    this.#lastUpdate = update.catch(() => undefined)
    await update
  }

  async #build(): Promise<void> {
    const lab = this.#lab
    const ip = (node: string, lines: readonly string[], flags: readonly string[] = []) =>
      runOk(['ip', '-n', lab.namespace(node), ...flags, '-batch', '-'], { input: `${lines.join('\n')}\n` })
    // The router answers ARP and NDP for every host, dead or not.
    const proxy = [...new Set(lab.hosts.map(({ segment }) => segment))].flatMap((device) => [
      `net.ipv4.conf.${device}.proxy_arp=1`,
      `net.ipv4.conf.${device}.proxy_arp_pvlan=1`,
      `net.ipv4.neigh.${device}.proxy_delay=0`,
      `net.ipv6.conf.${device}.proxy_ndp=1`,
      `net.ipv6.neigh.${device}.proxy_delay=0`,
    ])
    await runOk(inNamespace(lab.namespace('router'), ['sysctl', '-qe', '-w', ...proxy]))
    await ip('router', [
      `address add ${API_ADDRESS}/32 dev lo`,
      `route add ${PUBLIC_CLIENT_ADDRESS}/32 via ${CLIENT_ADDRESS}`,
      ...lab.hosts.flatMap((host) => routesTo(host, host.address)),
    ])
    const ipv6 = lab.hosts.flatMap((host) =>
      host.published6.flatMap((address) => [
        ...routesTo(host, address),
        `neighbour add proxy ${address} dev ${host.segment}`,
      ]),
    )
    if (ipv6.length > 0) await ip('router', ipv6, ['-6'])
    await ip('client', [
      `address add ${PUBLIC_CLIENT_ADDRESS}/32 dev eth0`,
      ...[...this.#bindings.keys()]
        .filter((address) => !address.includes(':'))
        .map((address) => `route add ${address}/32 via ${CLIENT_GATEWAY} src ${PUBLIC_CLIENT_ADDRESS}`),
    ])
    if (this.delivery !== 'anchor' && this.delivery !== 'public-ip') return
    for (const host of lab.hosts) {
      await ip(host.name, [`address add ${this.anchorOf(host.name)}/32 dev eth0`])
    }
  }
}

/** Routes the packets with a host's mark to that host. The neighbour entry is static, so a dead host causes no ICMP error. */
function routesTo(host: LabHostPlan, nextHop: string): string[] {
  const number = hostNumber(host)
  return [
    `neighbour replace ${nextHop} dev ${host.segment} lladdr ${host.mac} nud permanent`,
    `route add default via ${nextHop} dev ${host.segment} table ${number}`,
    `rule add fwmark ${number} table ${number}`,
  ]
}
