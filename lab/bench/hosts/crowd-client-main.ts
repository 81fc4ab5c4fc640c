/**
 * Opens a large number of connections from one address and verifies on request that they still work. Arguments: `SOURCE
 * TARGET COUNT`. Prints "ready", then responds to each `Order` line on stdin with a `ClientProof`.
 */
import { createInterface } from 'node:readline'
import * as libc from '../../../datapath/linux/libc.ts'
import { parseIpv4 } from '../../../datapath/packet/bytes.ts'
import { Epoll, must } from './epoll.ts'

/** Order to so many connections to write a few bytes, and wait until just these come back. */
export interface Order {
  asked: number
  /** Time within which each writes at a moment of its own; 0: as soon as few enough wait. */
  withinMs: number
}

/** Numbers that say what became of connections that were asked. */
export interface ClientProof {
  asked: number
  /** Connections whose bytes came back. */
  alive: number
  /** Connections that are over, as the kernel says. */
  broken: number
  /** Connections to which nothing came in time, and those to which other bytes came. */
  silent: number
  wrong: number
  /** Times from the moment at which a connection was to write until its bytes were back: how many took so many ms. */
  tookMs: [ms: number, connections: number][]
}

const SOCK_STREAM = 1
const IPPROTO_IP = 0
const IP_BIND_ADDRESS_NO_PORT = 24
const SERVICE_PORT = 80
const READ_BYTES = 256
const WORD_BYTES = 8
const PROOF_MS = 20_000
const AT_ONCE = 256

const memory = new libc.NativeMemory(READ_BYTES)
const epoll = new Epoll()

function writeEndpoint(address: string, port: number): void {
  memory.bytes.fill(0, 0, 16)
  memory.view.setUint16(0, libc.AF_INET, true)
  memory.view.setUint16(2, port)
  memory.view.setUint32(4, parseIpv4(address))
}

function open(source: string, target: string): number {
  const fd = must('socket', libc.socket(libc.AF_INET, SOCK_STREAM, 0))
  // The port is chosen with the target known: otherwise each connection takes one for all targets, and the search grows long.
  memory.view.setInt32(0, 1, true)
  must('setsockopt', libc.setsockopt(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, memory.address, 4))
  writeEndpoint(source, 0)
  must('bind', libc.bind(fd, memory.address, 16))
  writeEndpoint(target, SERVICE_PORT)
  must('connect', libc.connect(fd, memory.address, 16))
  return fd
}

/** Writes what connection `i` says in its round: eight bytes that no other says. */
function writeWord(i: number, round: number): void {
  memory.view.setUint32(0, i)
  memory.view.setUint32(4, round)
}

function prove(fds: readonly number[], { asked, withinMs }: Order, round: number): ClientProof {
  const proof: ClientProof = { asked: 0, alive: 0, broken: 0, silent: 0, wrong: 0, tookMs: [] }
  const step = Math.max(1, Math.floor(fds.length / asked))
  const chosen = fds.flatMap((_fd, i) => (i % step === 0 && i / step < asked ? [i] : []))
  const startedMs = performance.now()
  /** Time at which each connection that waits was to write. */
  const waiting = new Map<number, number>()
  const took = new Map<number, number>()
  let lastMs = startedMs
  while (proof.asked < chosen.length || waiting.size > 0) {
    const nowMs = performance.now()
    if (nowMs - lastMs >= PROOF_MS) break
    for (; proof.asked < chosen.length; proof.asked++) {
      const dueMs = withinMs === 0 ? nowMs : startedMs + (proof.asked * withinMs) / chosen.length
      if (dueMs > nowMs || (withinMs === 0 && waiting.size >= AT_ONCE)) break
      const i = chosen[proof.asked]!
      writeWord(i, round)
      if (libc.write(fds[i]!, memory.address, WORD_BYTES) === WORD_BYTES) waiting.set(i, dueMs)
      else proof.broken++
      lastMs = nowMs
    }
    for (const i of epoll.wait(1)) {
      const bytes = libc.read(fds[i]!, memory.address, READ_BYTES)
      const isWord = bytes === WORD_BYTES && memory.view.getUint32(0) === i && memory.view.getUint32(4) === round
      const dueMs = waiting.get(i)
      if (dueMs === undefined) continue
      waiting.delete(i)
      if (bytes <= 0) proof.broken++
      else if (isWord) proof.alive++
      else proof.wrong++
      const ms = Math.ceil(performance.now() - dueMs)
      took.set(ms, (took.get(ms) ?? 0) + 1)
    }
  }
  proof.silent = waiting.size
  proof.tookMs = [...took]
  return proof
}

const [source = '', target = '', count = ''] = process.argv.slice(2)
const fds = Array.from({ length: Number(count) }, () => open(source, target))
for (const [i, fd] of fds.entries()) epoll.add(fd, i)
console.log('ready')
let round = 0
createInterface({ input: process.stdin })
  .on('line', (line) => console.log(JSON.stringify(prove(fds, JSON.parse(line) as Order, ++round))))
  .on('close', () => process.exit())
