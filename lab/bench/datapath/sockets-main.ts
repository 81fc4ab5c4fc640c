/**
 * Lists 20,000 real sockets in a private network namespace, alternating between netlink and /proc text, and reconciles
 * a default-size flow table with the lists. Spawned by sockets.ts and controlled over IPC.
 */
import { execFileSync } from 'node:child_process'
import { threadCpuMs } from '../../../datapath/linux/libc.ts'
import { SocketReader } from '../../../datapath/linux/socket-reader.ts'
import { parseIpv4 } from '../../../datapath/packet/bytes.ts'
import { sipKey } from '../../../datapath/packet/siphash.ts'
import { ESTABLISHED, FlowTable, LOCAL } from '../../../datapath/rules/flow-table.ts'
import { LocalFlows } from '../../../datapath/rules/local-flows.ts'
import { SocketScope } from '../../../datapath/rules/local-sockets.ts'
import {
  type FromSockets,
  type ReconcileRaw,
  SOCKETS,
  type ToSockets,
  type ListingWay,
  type WayRaw,
  LISTING_WAYS,
} from './sockets.ts'
import { HELD_PORT, type HeldSockets, holdSockets } from '../../harness/many-sockets.ts'
import { enterOwnNetworkNamespace } from '../../harness/own-namespace.ts'
import { DEFAULTS } from '../../../node/config/keys.ts'

/** Rounds before those that count, for the compiler. */
const WARM_UPS = 5

const counters = { interrupted: 0, ignored: 0 }
const readers: Record<ListingWay, SocketReader> = {
  netlink: new SocketReader(),
  text: new SocketReader({ sockets: { addTo: async () => false, counters, close: () => undefined } }),
}

async function measure(held: HeldSockets, rounds: number): Promise<Extract<FromSockets, { type: 'measured' }>> {
  const scope = new SocketScope(held.addresses.map(parseIpv4), [HELD_PORT])
  const none = (): WayRaw => ({ cpuMs: [], longestTurnMs: [], established: [] })
  const ways: Record<ListingWay, WayRaw> = { netlink: none(), text: none() }
  for (let round = -WARM_UPS; round < rounds; round++) {
    for (const way of LISTING_WAYS) {
      const turns = watchTurns()
      const before = process.cpuUsage()
      const sockets = await readers[way].list(scope)
      const { user, system } = process.cpuUsage(before)
      const longestMs = turns.stop()
      if (round < 0) continue
      ways[way].cpuMs.push((user + system) / 1e3)
      ways[way].longestTurnMs.push(longestMs)
      ways[way].established.push(sockets.established)
    }
  }
  if (readers.netlink.counters().fromText > 0) throw new Error('this kernel does not support sock_diag')
  return { type: 'measured', ways, reconcile: await reconcile(scope, rounds) }
}

/** Watches the CPU time of this thread per turn of its event loop: what others take the core for is not counted. */
function watchTurns(): { stop: () => number } {
  let longestMs = 0
  let last = threadCpuMs()
  let running = true
  const look = (): void => {
    const now = threadCpuMs()
    longestMs = Math.max(longestMs, now - last)
    last = threadCpuMs()
  }
  const turn = (): void => {
    look()
    // Turns come at the pace of a busy daemon's timers; without a pause they would be the load themselves.
    if (running) setTimeout(turn, 1)
  }
  turn()
  return {
    stop: () => {
      running = false
      look()
      return longestMs
    },
  }
}

async function reconcile(scope: SocketScope, rounds: number): Promise<ReconcileRaw> {
  const flows = new FlowTable(DEFAULTS.datapath.flowTableEntries, sipKey(new Uint8Array(16).fill(7)), { moved() {} })
  const local = new LocalFlows(flows)
  const raw: ReconcileRaw = { cpuMs: [], longestSliceMs: [], slices: 0 }
  for (let round = -WARM_UPS; round < rounds; round++) {
    const nowMs = round * 1_000
    local.begin(await readers.netlink.list(scope))
    let cpuMs = 0
    let longestMs = 0
    let slices = 0
    for (; local.pending; slices++) {
      const before = threadCpuMs()
      local.step(nowMs)
      const tookMs = threadCpuMs() - before
      cpuMs += tookMs
      longestMs = Math.max(longestMs, tookMs)
    }
    if (round < 0) continue
    raw.cpuMs.push(cpuMs)
    raw.longestSliceMs.push(longestMs)
    raw.slices = slices
  }
  let entries = 0
  for (const entry of flows.used())
    if (flows.state[entry] === ESTABLISHED && flows.destination[entry] === LOCAL) entries++
  if (entries !== SOCKETS) throw new Error(`${entries} entries for ${SOCKETS} sockets`)
  return raw
}

function reply(message: FromSockets): void {
  process.send!(message)
}

enterOwnNetworkNamespace()
execFileSync('ip', ['link', 'set', 'lo', 'up'])
const held = await holdSockets(SOCKETS)
// The processes that hold the sockets end with this one: their stdin does.
process.on('disconnect', () => process.exit())
process.on('message', (message: ToSockets) => {
  void measure(held, message.rounds).then(reply)
})
reply({ type: 'held' })
