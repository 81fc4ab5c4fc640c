/**
 * The clients of the test application. They run in the test process, which moves into the client's network namespace.
 * No connection is ever retried.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { closeSync, openSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import koffi from 'koffi'
import { expect } from 'vitest'
import { namespaceFile } from '../../../lab/processes.ts'
import { eventually, FailedConnection, untilPasses } from '../../patience.ts'
import type { Cluster } from './cluster.ts'
import type { Host } from './network.ts'

/** Only catches hangs. A request that needs TCP retransmissions shows in the reported latency. */
const HANG_MS = 60_000
const PERIOD_MS = 25
/** Shorter than TCP's first retransmission timeout, so that a probe tests one moment. */
const PROBE_MS = 900

export interface Target {
  address: string
  port: number
  /** The client's address. */
  from?: string
}

/** Who has responded, and which client address the pod has seen. */
export interface Response {
  node: string
  pod: string
  client: string
}

const setns: (fd: number, type: number) => number = koffi.load('libc.so.6').func('setns', 'int', ['int', 'int'])
let isInside = false

/** Moves the main thread into a host's namespace. @returns a function that moves it back */
export function enterHost({ network }: Cluster, host: Host): () => void {
  const enter = (fd: number): void => {
    if (setns(fd, 0) !== 0) throw new Error(`setns failed with errno ${koffi.errno()}`)
    closeSync(fd)
  }
  const original = openSync('/proc/thread-self/ns/net', 'r')
  enter(openSync(namespaceFile(network.namespace(host)), 'r'))
  const wasInside = isInside
  isInside = true
  return () => {
    isInside = wasInside
    enter(original)
  }
}

/** Opens sockets on another host than the client. Nothing else may open a socket meanwhile. */
export async function onHost<T>(cluster: Cluster, host: Host, action: () => Promise<T>): Promise<T> {
  const leave = enterHost(cluster, host)
  try {
    return await action()
  } finally {
    leave()
  }
}

/** A client that outlives its test must not send into the machine's own network. */
function checkInside(): void {
  if (!isInside) throw new Error('not in the namespace of a test cluster')
}

function open({ address, port, from }: Target): Socket {
  checkInside()
  return connect({ host: address, port, noDelay: true, ...(from !== undefined && { localAddress: from }) })
}

function parse(text: string): Response | undefined {
  const [, node, pod, client] = /^(n\d) (\S+) (\S+)\n/mu.exec(text) ?? []
  return node === undefined ? undefined : { node, pod: pod!, client: client! }
}

function responseOn(socket: Socket, { address, port }: Target, withinMs: number): Promise<Response> {
  const startedAt = new Date().toISOString()
  return new Promise((resolve, reject) => {
    const fail = (why: string): void => {
      clearTimeout(timer)
      reject(new FailedConnection(`${startedAt} from port ${socket.localPort} to ${address} port ${port}: ${why}`))
      socket.destroy()
    }
    const timer = setTimeout(() => fail(socket.connecting ? 'no SYN-ACK' : 'no response'), withinMs)
    socket.on('error', ({ message }) => fail(message)).on('end', () => fail('closed'))
    socket.once('data', (data) => {
      clearTimeout(timer)
      const response = parse(String(data))
      if (response === undefined) fail(`unexpected response ${String(data)}`)
      else resolve(response)
    })
  })
}

/** One HTTP request on a new connection. @throws FailedConnection */
export function request(target: Target, withinMs = HANG_MS): Promise<Response> {
  const socket = open(target)
  socket.write('GET / HTTP/1.0\r\n\r\n')
  return responseOn(socket, target, withinMs)
}

/** Sends requests over several connections at a time. @throws FailedConnection */
export async function requests(target: Target, count: number): Promise<Response[]> {
  const responses: Response[] = []
  let left = count
  const work = async (): Promise<void> => {
    while (left-- > 0) responses.push(await request(target))
  }
  await Promise.all(Array.from({ length: 8 }, work)).finally(() => (left = 0))
  return responses
}

/**
 * Sends batches of requests until one batch reaches all of these nodes, and expects that no request reaches another node.
 * An entry node serves everything itself after a stall, or until a new path has been probed.
 * @returns the responses of all batches
 * @throws FailedConnection
 */
export async function expectNodes(
  target: Target,
  nodes: readonly string[],
  send = () => requests(target, 40),
): Promise<Response[]> {
  const responses: Response[] = []
  await untilPasses(async () => {
    const batch = await send()
    responses.push(...batch)
    expect(distinct(batch, 'node'), target.address).toEqual(nodes)
  })
  expect(distinct(responses, 'node'), target.address).toEqual(nodes)
  return responses
}

/** Whether a TCP handshake completes. A slow machine can only turn the result into false. */
export async function accepts(target: Target, withinMs = 2_000): Promise<boolean> {
  const socket = open(target)
  return once(socket, 'connect', { signal: AbortSignal.timeout(withinMs) })
    .then(() => true)
    .catch(() => false)
    .finally(() => socket.destroy())
}

/** Sends datagrams in one UDP session, each after the previous response. @throws FailedConnection */
export async function udpSession({ address, port }: Target, count: number): Promise<Response[]> {
  checkInside()
  const socket = createSocket(address.includes(':') ? 'udp6' : 'udp4')
  const responses: Response[] = []
  try {
    socket.connect(port, address)
    await once(socket, 'connect')
    while (responses.length < count) {
      socket.send('ping')
      const [data] = await once(socket, 'message', { signal: AbortSignal.timeout(HANG_MS) })
      responses.push(parse(String(data))!)
    }
    return responses
  } catch (cause) {
    throw new FailedConnection(`datagram ${responses.length + 1} to ${address} port ${port} has no response`, { cause })
  } finally {
    socket.close()
  }
}

export interface LoadResult {
  responses: Response[]
  failures: string[]
  slowestMs: number
}

/** Starts 40 requests per second while an action runs, and waits for all of them. */
export async function underLoad(target: Target, action: () => Promise<unknown>): Promise<LoadResult> {
  const result: LoadResult = { responses: [], failures: [], slowestMs: 0 }
  const send = async (): Promise<void> => {
    const startedMs = performance.now()
    try {
      result.responses.push(await request(target))
      result.slowestMs = Math.max(result.slowestMs, performance.now() - startedMs)
    } catch (error) {
      result.failures.push((error as Error).message)
    }
  }
  const pending = [send()]
  const timer = setInterval(() => pending.push(send()), PERIOD_MS)
  await action().finally(() => clearInterval(timer))
  await Promise.all(pending)
  return result
}

/**
 * Measures an expected outage with independent probes.
 * @returns the time from the call to the start of the first run of `length` probes that all get the wanted response
 */
export async function msUntilServed(
  target: Target,
  length: number,
  isWanted: (response: Response) => boolean = () => true,
): Promise<number> {
  const startedMs = performance.now()
  const probes: { atMs: number; isServed?: boolean }[] = []
  const start = (): number =>
    probes
      .map(({ isServed }) => (isServed ? '+' : '-'))
      .join('')
      .indexOf('+'.repeat(length))
  while (start() < 0) {
    const probe: (typeof probes)[number] = { atMs: performance.now() - startedMs }
    if (probe.atMs > 5 * HANG_MS) throw new FailedConnection(`${target.address} port ${target.port} is never served`)
    probes.push(probe)
    request(target, PROBE_MS).then(
      (response) => (probe.isServed = isWanted(response)),
      () => undefined,
    )
    await sleep(PERIOD_MS)
  }
  return probes[start()]!.atMs
}

/** Connections to the echo port that send a byte five times a second. */
export class HeldConnections {
  readonly #all: (Response & { socket: Socket; received: string })[] = []
  readonly #timer = setInterval(() => this.#send('.'), 200)

  async open(target: Target, count: number): Promise<void> {
    while (this.#all.length < count) {
      const socket = open(target)
      const held = { ...(await responseOn(socket, target, HANG_MS)), socket, received: '' }
      socket.on('data', (data) => (held.received += String(data)))
      this.#all.push(held)
    }
  }

  /** Counts the matching connections that still echo, and those that do not. Call it once. */
  async check(matches: (response: Response) => boolean = () => true): Promise<{ alive: number; lost: number }> {
    const chosen = this.#all.filter(matches)
    this.#send('!')
    const undecided = () => chosen.filter(({ socket, received }) => !socket.destroyed && !received.includes('!')).length
    await eventually('held connections without an echo', undecided, (count) => count === 0)
    const lost = chosen.filter(({ socket }) => socket.destroyed).length
    return { alive: chosen.length - lost, lost }
  }

  close(): void {
    clearInterval(this.#timer)
    for (const { socket } of this.#all) socket.destroy()
  }

  #send(text: string): void {
    for (const { socket } of this.#all) if (socket.writable) socket.write(text)
  }
}

export function distinct(responses: readonly Response[], field: keyof Response): string[] {
  return [...new Set(responses.map((response) => response[field]))].toSorted()
}
