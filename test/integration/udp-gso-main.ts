/**
 * Both ends of an echo that makes the kernel build GSO packets: a TCP transfer, and bursts of UDP datagrams that are sent
 * with UDP_SEGMENT and DF, as in QUIC. The server puts its name into the first bytes.
 *
 *     udp-gso-main.ts serve NAME PORT ADDRESS…
 *     udp-gso-main.ts ask
 *
 * The client reads lines of `PROTOCOL ADDRESS PORT WAIT_MS`, and prints for each the server's name or the failure.
 */
import { randomBytes } from 'node:crypto'
import { createSocket, type RemoteInfo, type Socket } from 'node:dgram'
import { on } from 'node:events'
import { readdirSync } from 'node:fs'
import { connect, createServer, isIPv6 } from 'node:net'
import { createInterface } from 'node:readline'
import { buffer } from 'node:stream/consumers'
import koffi from 'koffi'

const SEGMENT_BYTES = 1_100
/** The last datagram is shorter, and has an odd length. */
const BURST_BYTES = 9 * SEGMENT_BYTES + 333
const DATAGRAMS = Math.ceil(BURST_BYTES / SEGMENT_BYTES)
/** The first burst opens the flow, and the second finds it. */
const BURSTS = 2
const STREAM_BYTES = 50_000
const NAME_BYTES = 2
/** Options as level, name, value. */
const UDP_SEGMENT = [17, 103, SEGMENT_BYTES] as const
const IP_PMTUDISC_DO = [0, 10, 2] as const

const setsockopt = koffi.load(null).func('int setsockopt(int, int, int, void *, uint32_t)') as (
  ...args: unknown[]
) => number

function setOption(fd: string, [level, name, value]: readonly [number, number, number]): boolean {
  return setsockopt(Number(fd), level, name, Int32Array.of(value), 4) === 0
}

function open(address: string, port: number): Socket {
  const socket = createSocket(isIPv6(address) ? 'udp6' : 'udp4')
  socket.bindSync({ address, port })
  // Node.js does not expose the descriptor. Only the UDP sockets of this process accept the first option.
  const descriptors = readdirSync('/proc/self/fd').filter((fd) => setOption(fd, UDP_SEGMENT))
  if (descriptors.length === 0 || !descriptors.every((fd) => setOption(fd, IP_PMTUDISC_DO)))
    throw new Error('setsockopt failed')
  return socket
}

/** Restores a burst from its datagrams, which may arrive in any order. The byte after the name is the position. */
function joined(datagrams: readonly Buffer[]): Buffer {
  return Buffer.concat(datagrams.toSorted((a, b) => a[NAME_BYTES]! - b[NAME_BYTES]!))
}

function serve(name: string, port: number, addresses: readonly string[]): void {
  const named = (bytes: Buffer): Buffer => Buffer.concat([Buffer.from(name), bytes.subarray(NAME_BYTES)])
  for (const address of addresses) {
    const socket = open(address, port)
    const bursts = new Map<string, Buffer[]>()
    socket.on('message', (datagram: Buffer, from: RemoteInfo) => {
      const client = `${from.address} ${from.port}`
      const burst = bursts.getOrInsert(client, [])
      if (burst.push(datagram) < DATAGRAMS) return
      bursts.delete(client)
      socket.send(named(joined(burst)), from.port, from.address)
    })
  }
  createServer({ allowHalfOpen: true }, (socket) => {
    const chunks: Buffer[] = []
    socket.on('data', (chunk: Buffer) => chunks.push(chunk))
    socket.on('end', () => socket.end(chunks.length > 0 ? named(Buffer.concat(chunks)) : ''))
    socket.on('error', () => undefined)
  }).listen(port)
}

function nameIn(echo: Buffer, sent: Buffer): string {
  if (!echo.subarray(NAME_BYTES).equals(sent.subarray(NAME_BYTES))) throw new Error('the echo differs')
  return echo.toString('latin1', 0, NAME_BYTES)
}

async function askByUdp(address: string, port: number, signal: AbortSignal): Promise<string> {
  await using socket = open(isIPv6(address) ? '::' : '0.0.0.0', 0)
  socket.connectSync(port, address)
  const messages = on(socket, 'message', { signal })
  const names = new Set<string>()
  for (let burst = 0; burst < BURSTS; burst++) {
    const sent = randomBytes(BURST_BYTES)
    for (let i = 0; i < DATAGRAMS; i++) sent[i * SEGMENT_BYTES + NAME_BYTES] = i
    socket.send(sent)
    const datagrams: Buffer[] = []
    while (datagrams.length < DATAGRAMS) datagrams.push(((await messages.next()).value as [Buffer])[0])
    names.add(nameIn(joined(datagrams), sent))
  }
  return [...names].join()
}

async function askByTcp(host: string, port: number, signal: AbortSignal): Promise<string> {
  const sent = randomBytes(STREAM_BYTES)
  return nameIn(await buffer(connect({ host, port, signal }).end(sent)), sent)
}

const [role, name = '', port, ...addresses] = process.argv.slice(2)
if (role === 'serve') serve(name, Number(port), addresses)
else {
  for await (const line of createInterface({ input: process.stdin })) {
    const [protocol, address = '', port, waitMs] = line.split(' ')
    const ask = protocol === 'udp' ? askByUdp : askByTcp
    console.log(await ask(address, Number(port), AbortSignal.timeout(Number(waitMs))).catch(String))
  }
}
