/**
 * A hosting provider's network: it filters source addresses, and delivers each floating IP to the server to which it is
 * assigned. It follows the rules of the emulated cloud (lab/cloud/rules.ts), except that it passes IPIP, and that node
 * IPs are public if the anchor is a second address, as at DigitalOcean.
 */
import { ARP_REQUEST, arpReply, parseArp } from '../../../datapath/packet/arp.ts'
import { put32, u32 } from '../../../system/ip/bytes.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { moveSteps } from '../../cloud/network.ts'
import { API_ADDRESS, type Binding } from '../../cloud/rules.ts'
import { DESTINATION_AT, SOURCE_AT, withChecksums } from '../network/frames.ts'
import { ROUTER } from '../network/router.ts'
import type { Port } from '../network/switch.ts'
import { addressesOf, isRented, nodesOf } from '../spec.ts'
import type { World } from '../world.ts'

const API = parseIpv4(API_ADDRESS)
/** Plus a server's number: its own public address, from which its packets are hairpinned while it has no floating IP. */
const NAT_BASE = parseIpv4('198.51.100.100')

export class Cloud {
  /** The server of each address, according to the API. */
  readonly assignments = new Map<string, string | undefined>()
  /** Whether servers can reach a floating IP. */
  hasHairpin: boolean
  readonly #world: World
  readonly #bindings = new Map<number, Binding>()
  readonly #servers: ReadonlyMap<string, { address: number; anchor: number | undefined; nat: number }>

  constructor(world: World) {
    const { spec, topology } = world
    this.#world = world
    this.hasHairpin = spec.hasHairpin ?? true
    this.#servers = new Map(
      nodesOf(spec).map(({ name, number, publicAddress, anchor }) => [
        name,
        {
          address: parseIpv4(publicAddress),
          anchor: anchor === undefined ? undefined : parseIpv4(anchor),
          nat: NAT_BASE + number,
        },
      ]),
    )
    if (!isRented(spec) && !spec.hooks) return
    topology.router.nextHop = (frame, from) =>
      spec.hooks || this.#admits(frame, from) ? this.#deliver(frame) : undefined
    if (spec.hooks) this.#answerArp()
    for (const [index, address] of spec.mode === 'node-ip' ? [] : addressesOf(spec).entries())
      this.assignAtOnce(address, `h${index + 1}`)
  }

  assignAtOnce(address: string, server: string | undefined): void {
    this.assignments.set(address, server)
    this.#bind(address, { receiver: server, sender: server })
  }

  /** Moves an address. @param isReal false to change only what the API reports */
  async assign(address: string, server: string | undefined, isReal = true): Promise<void> {
    const { spec, scheduler } = this.#world
    let before: Partial<Binding> = {}
    for (const { atMs, change } of isReal ? moveSteps(spec.moves, server) : []) {
      // A move switches the route and the filter once each. Repeating either would undo an overlapping later move.
      const fresh = { ...change }
      for (const half of ['receiver', 'sender'] as const)
        if (half in before && before[half] === server) delete fresh[half]
      scheduler.after(atMs, () => this.#bind(address, fresh))
      before = change
    }
    if (!spec.confirmsEarly) await scheduler.sleep(spec.moves.moveMs)
    this.assignments.set(address, server)
  }

  #bind(address: string, change: Partial<Binding>): void {
    const number = parseIpv4(address)
    this.#bindings.set(number, { ...this.#bindings.get(number)!, ...change })
    if (change.receiver !== undefined) this.#world.place(address, change.receiver)
  }

  /** Applies the source filter and the source NAT. */
  #admits(frame: Uint8Array, from: string): boolean {
    const server = this.#servers.get(from)
    if (server === undefined) return true
    const [source, destination] = [u32(frame, SOURCE_AT), u32(frame, DESTINATION_AT)]
    if (!this.hasHairpin && this.#bindings.has(destination)) return false
    if (source !== server.anchor)
      return source === server.address || (server.anchor === undefined && this.#bindings.get(source)?.sender === from)
    const isPrivate = server.anchor === server.address && destination >>> 24 === 10
    if (isPrivate || destination === API) return true
    const [floating] = [...this.#bindings].find(([, { sender }]) => sender === from) ?? []
    put32(frame, SOURCE_AT, floating ?? server.nat)
    withChecksums(frame)
    return floating !== undefined || this.#bindings.has(destination)
  }

  #deliver(frame: Uint8Array): number | undefined {
    const destination = u32(frame, DESTINATION_AT)
    const binding = this.#bindings.get(destination)
    const server = binding
      ? this.#servers.get(binding.receiver ?? '')
      : this.#servers.values().find(({ nat }) => nat === destination)
    if (binding === undefined && server === undefined) return destination
    if (server?.anchor !== undefined) {
      put32(frame, DESTINATION_AT, server.anchor)
      withChecksums(frame)
    }
    return server?.address
  }

  /** Answers ARP for each address with the MAC of its server, even a dead one. */
  #answerArp(): void {
    const nicOf = (name: string) => this.#world.topology.nics.get(name)![0]!
    const lan = nicOf('h1').switch
    const port: Port = {
      owner: ROUTER,
      mac: Uint8Array.of(2, 0, 0, 0xfd, 0, 0),
      receive: (frame) => {
        const arp = parseArp(frame)
        if (arp?.operation !== ARP_REQUEST || arp.sender === arp.target) return
        const receiver = this.#bindings.get(arp.target)?.receiver
        if (receiver !== undefined) lan.send(port, arpReply(nicOf(receiver).mac, arp.target, arp))
      },
    }
    lan.plug(port)
  }
}
