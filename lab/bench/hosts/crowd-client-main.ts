/** Opens a large number of connections from one address, and verifies on request that they work. Started by crowd.ts. */
import * as libc from '../../../system/linux/libc.ts'
import { Epoll, tcpSocket, withEndpoint } from './epoll.ts'
import { serve } from '../child.ts'
import { SERVICE_PORT } from '../../spec.ts'

const IPPROTO_IP = 0
const IP_BIND_ADDRESS_NO_PORT = 24
const READ_BYTES = 256
const MESSAGE_BYTES = 8
/** Time to wait for the last echo. */
const ECHO_MS = 20_000
const OUTSTANDING_MAX = 256

const memory = new libc.NativeMemory(READ_BYTES)
const epoll = new Epoll()
const fds: number[] = []
let round = 0

function open(source: string, target: string, count: number): void {
  for (let i = 0; i < count; i++) {
    // The option defers the choice of the port until `connect`. Otherwise the search for a free port becomes slow.
    const fd = tcpSocket(0, IPPROTO_IP, [IP_BIND_ADDRESS_NO_PORT])
    withEndpoint(libc.bind, fd, source, 0)
    withEndpoint(libc.connect, fd, target, SERVICE_PORT)
    epoll.add(fd, fds.push(fd) - 1)
  }
}

/** Sends a unique message on some connections and waits for the echoes. See `Crowd.prove`. */
function prove(wanted: number, withinMs: number) {
  /** `broken`: closed or reset. `silent`: no echo in time. `wrong`: other bytes came back. */
  const counts = { asked: 0, alive: 0, broken: 0, silent: 0, wrong: 0 }
  const tookMs: number[] = []
  const step = Math.max(1, Math.floor(fds.length / wanted))
  const chosen = [...fds.keys()].filter((i) => i % step === 0 && i / step < wanted)
  const startedMs = performance.now()
  /** Scheduled send time of each connection that waits for its echo. */
  const waiting = new Map<number, number>()
  round++
  for (let lastMs = startedMs; counts.asked < chosen.length || waiting.size > 0;) {
    const nowMs = performance.now()
    if (nowMs - lastMs >= ECHO_MS) break
    for (; counts.asked < chosen.length; counts.asked++) {
      const dueMs = withinMs === 0 ? nowMs : startedMs + (counts.asked * withinMs) / chosen.length
      if (dueMs > nowMs || (withinMs === 0 && waiting.size >= OUTSTANDING_MAX)) break
      const i = chosen[counts.asked]!
      memory.view.setUint32(0, i)
      memory.view.setUint32(4, round)
      if (libc.write(fds[i]!, memory.address, MESSAGE_BYTES) === MESSAGE_BYTES) waiting.set(i, dueMs)
      else counts.broken++
      lastMs = nowMs
    }
    for (const i of epoll.wait(1)) {
      const bytes = libc.read(fds[i]!, memory.address, READ_BYTES)
      const isEcho = bytes === MESSAGE_BYTES && memory.view.getUint32(0) === i && memory.view.getUint32(4) === round
      const dueMs = waiting.get(i)
      if (dueMs === undefined) continue
      waiting.delete(i)
      counts[bytes <= 0 ? 'broken' : isEcho ? 'alive' : 'wrong']++
      tookMs.push(Math.ceil(performance.now() - dueMs))
    }
  }
  return { counts: { ...counts, silent: waiting.size }, tookMs }
}

export type CrowdClient = { open: typeof open; prove: typeof prove }
serve({ open, prove })
