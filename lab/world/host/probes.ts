/** A simulated host's probes of the network. They are frames like those of Linux, so faults affect them alike. */
import {
  ADDRESS_PROBE_SEQUENCE,
  ARRIVAL_FIRST_PORT,
  ARRIVAL_PORTS,
  ARRIVAL_SEQUENCE,
} from '../../../datapath/packet/probes-layout.generated.ts'
import {
  addressProbeReply,
  OWNER_PROBE_TTL,
  ownerAnswerIn,
  probeSequence,
} from '../../../datapath/packet/address-probe.ts'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { whoHas } from '../../../datapath/packet/arp.ts'
import { writeClientProbe } from '../../../datapath/packet/client-probe.ts'
import { PORT_PROBE_BYTES_MAX } from '../../../datapath/packet/port-probe.ts'
import { TCP_RST, TCP_SYN } from '../../../datapath/packet/ip-view.ts'
import type { AddressProbe, AddressReply, Outcome } from '../../../datapath/paths/address-prober.ts'
import type { PingedHost, PingResult } from '../../../datapath/paths/host-ping.ts'
import { PendingQueries } from '../../../datapath/paths/neighbours.ts'
import type { HostProbes, NeighbourProber } from '../../../node/host/probes.ts'
import { u32 } from '../../../system/ip/bytes.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { PROTOCOL_ICMP } from '../../../system/ip/protocols.ts'
import { Headers } from '../datapath/headers.ts'
import type { Process } from '../machine/kernel.ts'
import type { Stack } from '../machine/stack.ts'
import {
  hasPort,
  icmpFrame,
  IP_AT,
  isIpv4,
  L4_AT,
  NO_DATA,
  PROTOCOL_AT,
  SOURCE_AT,
  tcpFrame,
  TTL_AT,
  udpFrame,
} from '../network/frames.ts'
import { ICMP_ECHO, ICMP_ECHO_REPLY } from '../network/router.ts'

/** The real probers poll their sockets at about this interval. */
const POLL_MS = 5
/** Time after which a ping falls back to TCP. */
const ECHO_FIRST_MS = 300
const SYN = { flags: TCP_SYN, sequence: 0, ack: 0, data: NO_DATA }

export function networkProbes(stack: Stack, process: Process): Omit<HostProbes, 'servers' | 'loadSource'> {
  const close = (): void => undefined
  let count = Math.floor(stack.now())
  const ask = (probe: AddressProbe, timeoutMs: number, ttl?: number) =>
    probeAddress(stack, process, probe, ARRIVAL_FIRST_PORT + (count++ % ARRIVAL_PORTS), timeoutMs, ttl)
  return {
    neighbours: () => arpProber(stack, process),
    ping: () => ({ ask: (host, timeoutMs) => ping(stack, process, host, timeoutMs) }),
    clients: () => ({
      ask(connection, segment) {
        const packet = new Uint8Array(PORT_PROBE_BYTES_MAX)
        stack.output(packet.subarray(0, writeClientProbe(packet, connection, segment)))
        return true
      },
      close,
    }),
    addresses: () => ({
      ask: async (probe, timeoutMs) => (await ask(probe, timeoutMs)).reply,
      askOwner: async (probe, timeoutMs) => (await ask(probe, timeoutMs, OWNER_PROBE_TTL)).answer ?? 'silent',
      send(source, address, { protocol, port }) {
        const tuple = {
          local: parseIpv4(source),
          localPort: ARRIVAL_FIRST_PORT,
          remote: parseIpv4(address),
          remotePort: port,
        }
        stack.sendToGateway(
          protocol === 'tcp' ? tcpFrame(tuple, { ...SYN, sequence: ARRIVAL_SEQUENCE }) : udpFrame(tuple, NO_DATA),
        )
      },
      close,
    }),
    // A world has only one cluster.
    beacons: () => ({ send: () => undefined, receive: () => [], close }),
    isPortOpen: async (address, port, timeoutMs) =>
      (await connect(stack, process, { address, port }, timeoutMs)) === 'answers',
  }
}

function arpProber(stack: Stack, process: Process): NeighbourProber {
  const counters = { asked: 0, answered: 0, silent: 0, failed: 0, ignored: 0 }
  const pending = new Map(stack.nics.map(({ ifindex }) => [ifindex, new PendingQueries()]))
  const close = stack.capture(({ ifindex }, frame) => {
    if (!isIpv4(frame)) pending.get(ifindex)!.receive(frame)
  })
  process.onExit(close)
  return {
    ask: (query, timeoutMs) =>
      new Promise((resolve) => {
        const queries = pending.get(query.ifindex)!
        counters.asked++
        const cancel = process.post(() => queries.expire(stack.now()), timeoutMs + 1)
        queries.ask(query, stack.now() + timeoutMs, (answer) => {
          const mac = typeof answer === 'string' ? undefined : answer
          cancel()
          counters[mac === undefined ? 'silent' : 'answered']++
          process.post(() => resolve(mac), POLL_MS)
        })
        const nic = stack.nics.find(({ ifindex }) => ifindex === query.ifindex)!
        nic.transmit(whoHas(query.mac, query.sender, query.target as number))
      }),
    counters: () => ({ ...counters }),
    close,
  }
}

function probeAddress(
  stack: Stack,
  process: Process,
  probe: AddressProbe,
  localPort: number,
  timeoutMs: number,
  ttl?: number,
): Promise<Outcome> {
  const nic = stack.nics.find(({ ifindex }) => ifindex === probe.ifindex)
  if (nic === undefined) return Promise.resolve({ reply: 'failed' })
  const { promise, resolve } = Promise.withResolvers<Outcome>()
  const tuple = { local: parseIpv4(probe.source), localPort, remote: parseIpv4(probe.address), remotePort: probe.port }
  const transmit = (flags: number, sequence: number): void => {
    const frame = tcpFrame(tuple, { ...SYN, flags, sequence, ack: flags === TCP_SYN ? (probe.token ?? 0) : 0 })
    frame.set([...probe.nextHop, ...nic.mac])
    if (ttl !== undefined && flags === TCP_SYN) {
      frame[TTL_AT] = ttl
      setIpv4Checksum(frame, IP_AT, L4_AT - IP_AT)
    }
    nic.transmit(frame)
  }
  let reply: AddressReply | undefined
  let answer: number | undefined
  const finish = (): void => {
    endCapture()
    if (reply !== 'closed' && !probe.isArrival) transmit(TCP_RST, ADDRESS_PROBE_SEQUENCE + 1)
    resolve({ reply: reply ?? 'silent', answer })
  }
  const cancel = process.post(finish, timeoutMs)
  const endCapture = stack.capture((_, frame) => {
    if (reply !== undefined || !hasPort(frame, localPort)) return
    const packet = new Headers(frame)
    if (packet.source !== tuple.remote || packet.destination !== tuple.local || packet.sourcePort !== probe.port) return
    reply = addressProbeReply(packet, probe.isArrival)
    if (reply === undefined) return
    answer = ownerAnswerIn(packet)
    cancel()
    process.post(finish, POLL_MS)
  })
  transmit(TCP_SYN, probeSequence(probe.isArrival))
  return promise
}

function ping(stack: Stack, process: Process, host: PingedHost, timeoutMs: number): Promise<PingResult> {
  if (host.isTcpOnly) return connect(stack, process, host, timeoutMs)
  const { promise, resolve } = Promise.withResolvers<PingResult>()
  const address = parseIpv4(host.address)
  const delayMs = Math.min(ECHO_FIRST_MS, timeoutMs / 2)
  const cancel = process.post(() => void connect(stack, process, host, timeoutMs - delayMs).then(resolve), delayMs)
  const endCapture = stack.capture((_, frame) => {
    const isReply = isIpv4(frame) && frame[PROTOCOL_AT] === PROTOCOL_ICMP && frame[L4_AT] === ICMP_ECHO_REPLY
    if (!isReply || u32(frame, SOURCE_AT) !== address) return
    cancel()
    process.post(() => resolve('answers'), POLL_MS)
  })
  stack.send(icmpFrame(stack.nicTo(address).address, address, ICMP_ECHO))
  return promise.finally(endCapture)
}

function connect(
  stack: Stack,
  process: Process,
  { address, port }: PingedHost,
  timeoutMs: number,
): Promise<PingResult> {
  const { promise, resolve } = Promise.withResolvers<PingResult>()
  const socket = stack.connect(parseIpv4(address), port)
  socket.onOpen = () => process.post(() => resolve('answers'))
  socket.onEnd = (how) => how === 'refused' && process.post(() => resolve('refuses'))
  process.post(() => resolve('silent'), timeoutMs)
  return promise.finally(() => socket.abort())
}
