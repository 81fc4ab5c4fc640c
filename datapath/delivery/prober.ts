/**
 * Tests how the host firewall treats a redirected connection. It injects copies of a client's first packet on several
 * interfaces and to several destination addresses at once, and reports the outcome of each. The probes pass through the
 * real firewall. Replies are dropped at egress, so neither the client nor the server sees a connection.
 */
import { randomInt } from 'node:crypto'
import { writeFile } from 'node:fs/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { putAddress } from '../kernel/loader/bpf-maps.ts'
import { createCommands } from '../../system/linux/command.ts'
import { HostError } from '../../system/errors.ts'
import * as libc from '../../system/linux/libc.ts'
import type { NodePort } from '../linux/node-ports.ts'
import { parseMac, put16, u32 } from '../../system/ip/bytes.ts'
import { FIRST_PACKET_BYTES_MAX, writeFirstPacket } from '../packet/first-packet.ts'
import { formatIpv4, formatIpv6, parseIpv6 } from '../../system/ip/ip-text.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import { openTun } from '../tun/tap.ts'
import type { Delivery, DeliveryLink } from './delivery.ts'
import { DELIVERY, PROBE, PROBE_PORTS } from './layout.generated.ts'
import { type Outcome, outcomeOf } from './routes.ts'

/** Reply timeout. The network stack replies within microseconds, but the reply may have to wait for ARP resolution. */
const ANSWER_MS = 50
/** Longest pause while waiting for a new IPv6 address. The pauses double, so they add up to about twice this time. */
const ACTIVATION_MS = 1_024
/** Source ports, above Linux's ephemeral range. */
const PORT_MIN = 61_000
const PORT_MAX = 65_536 - PROBE_PORTS
const ETHERNET_BYTES = 14
/**
 * Addresses of the temporary interface used by `probeUnnamed`. The IPv6 address is in the discard prefix (RFC 6666).
 */
const CONTROL_IPV4 = Uint8Array.of(169, 254, 77, 76)
const CONTROL_IPV6 = parseIpv6('100::4450:52')!

/** bpf(2): BPF_PROG_TEST_RUN. */
const TEST_RUN = 10
const RUN_ATTRIBUTES_BYTES = 40

export interface ProbeTarget {
  link: Pick<DeliveryLink, 'ifindex' | 'mac'>
  /** 4 or 16 bytes. */
  destination: Uint8Array
}

export class DeliveryProber {
  readonly #delivery: Delivery
  readonly #frame = new libc.NativeMemory(ETHERNET_BYTES + FIRST_PACKET_BYTES_MAX)
  readonly #attributes = new libc.NativeMemory(RUN_ATTRIBUTES_BYTES)

  constructor(delivery: Delivery) {
    this.#delivery = delivery
  }

  /** Sends one probe to each target, up to `PROBE_PORTS` targets. Calls must not overlap. */
  probe(service: NodePort, client: Uint8Array, targets: readonly ProbeTarget[]): Promise<Outcome[]> {
    const senders = targets.map(({ link, destination }) => ({
      destination,
      send: (bytes: number) => this.#inject(link, bytes),
    }))
    return this.#run(service, client, senders)
  }

  /**
   * Sends a probe through a temporary interface to that interface's address. No firewall rule mentions the interface or
   * the address, so the outcome shows the firewall's default behavior.
   * @throws HostError E_NO_TUN, E_HOST_COMMAND
   */
  async probeUnnamed(service: NodePort, client: Uint8Array): Promise<Outcome> {
    const isIpv6 = client.length > 4
    const destination = isIpv6 ? CONTROL_IPV6 : CONTROL_IPV4
    const { fd, name } = openTun('probe-dpr%d')
    using _device = libc.closing(fd)
    await writeFile(`/proc/sys/net/ipv4/conf/${name}/rp_filter`, '2')
    const address = isIpv6
      ? `${formatIpv6(destination)}/128 nodad preferred_lft 0`
      : `${formatIpv4(u32(destination, 0))}/32 scope link`
    await createCommands().run('ip', ['-batch', '-'], `link set dev ${name} up\naddress add ${address} dev ${name}\n`)
    if (isIpv6) await untilActive(name)
    const send = (bytes: number): void => void libc.write(fd, this.#frame.address + ETHERNET_BYTES, bytes)
    return (await this.#run(service, client, [{ destination, send }]))[0]!
  }

  async #run(
    { protocol, port }: NodePort,
    client: Uint8Array,
    senders: readonly { destination: Uint8Array; send: (bytes: number) => void }[],
  ): Promise<Outcome[]> {
    const unknown = senders.map(() => outcomeOf(0))
    if (!this.#delivery.canObserve) return unknown
    const { view, bytes } = this.#delivery.table.state
    const firstPort = randomInt(PORT_MIN, PORT_MAX)
    const sendAll = (isReset: boolean): void => {
      for (const [i, { destination, send }] of senders.entries()) {
        const packet = { protocol, source: client, sourcePort: firstPort + i, destination, port, isReset }
        send(writeFirstPacket(this.#frame.bytes.subarray(ETHERNET_BYTES), packet))
      }
    }
    const at = DELIVERY.probe
    bytes.fill(0, at, at + PROBE.bytes)
    view.setUint16(at + PROBE.servicePort, port)
    view.setUint16(at + PROBE.firstPort, firstPort, true)
    view.setUint32(at + PROBE.client, client.length > 4 ? ipv6Number(client, 0) : u32(client, 0))
    sendAll(false)
    await sleep(ANSWER_MS)
    if (!this.#delivery.canObserve) return unknown
    const outcomes = senders.map((_, i) => outcomeOf(bytes[at + PROBE.seen + i]!))
    // Send RSTs to remove the half-open sockets, which would otherwise retransmit their SYN-ACKs.
    if (protocol === 'tcp') sendAll(true)
    view.setUint32(at + PROBE.client, 0)
    return outcomes
  }

  #inject({ ifindex, mac }: ProbeTarget['link'], packetBytes: number): void {
    const frame = this.#frame.bytes
    frame.fill(0, 0, ETHERNET_BYTES)
    frame.set(parseMac(mac))
    // A locally administered source address.
    frame[6] = 0x02
    put16(frame, 12, frame[ETHERNET_BYTES]! >> 4 === 6 ? 0x86dd : 0x0800)
    this.#delivery.table.state.view.setUint32(DELIVERY.probe + PROBE.ifindex, ifindex, true)
    const { view, bytes, address } = this.#attributes
    bytes.fill(0)
    view.setUint32(0, this.#delivery.program('dpr_inject'), true)
    view.setUint32(8, ETHERNET_BYTES + packetBytes, true)
    putAddress(view, 16, this.#frame.address)
    libc.bpf(TEST_RUN, address, RUN_ATTRIBUTES_BYTES)
  }
}

/**
 * Waits for an interface's IPv6 address. The kernel activates it in a work queue, even with `nodad`, and an earlier
 * probe would seem blocked by the firewall. A local route alone would not pass a strong host rule (`fib daddr . iif`).
 */
async function untilActive(name: string): Promise<void> {
  const query = ['-6', 'route', 'show', 'table', 'local', formatIpv6(CONTROL_IPV6), 'dev', name]
  for (let delayMs = 1; (await createCommands().run('ip', query)) === ''; delayMs *= 2) {
    if (delayMs > ACTIVATION_MS)
      throw new HostError('E_HOST_COMMAND', `the IPv6 address of ${name} is not active`, 'Check the load of this host.')
    await sleep(delayMs)
  }
}
