/**
 * Lists 20,000 real sockets in a private network namespace, via netlink or /proc text, and reconciles a default-size flow
 * table with the lists. Started by sockets.ts.
 */
import { execFileSync } from 'node:child_process'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { threadCpuMs } from '../../../system/linux/libc.ts'
import { SocketReader } from '../../../system/sockets/socket-reader.ts'
import { sipKey } from '../../../system/siphash.ts'
import { ESTABLISHED, FlowTable, LOCAL } from '../../../datapath/rules/flow-table.ts'
import { LocalFlows } from '../../../datapath/rules/local-flows.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import { SOCKETS } from './sockets.ts'
import { serve } from '../child.ts'
import { timeSlices } from '../kernel-counts.ts'
import { HELD_PORT, holdSockets } from '../../harness/many-sockets.ts'
import { enterOwnNetworkNamespace } from '../../harness/own-namespace.ts'
import { FLOW_ENTRIES_MAX } from '../../../datapath/flows/table-size.ts'

enterOwnNetworkNamespace()
execFileSync('ip', ['link', 'set', 'lo', 'up'])
// The processes that hold the sockets exit with this one, when their stdin closes.
const scope = new SocketScope((await holdSockets(SOCKETS)).addresses.map(parseIpv4), [HELD_PORT])
const unavailable = { addTo: async () => false, counters: { interrupted: 0, ignored: 0 }, close: () => undefined }
/** The daemon uses `netlink`, and falls back to `text`. */
const readers = { netlink: new SocketReader(), text: new SocketReader({ sockets: unavailable }) }

/** Lists the sockets once. Measures the CPU time of the whole process, and that of this thread's longest event loop turn. */
async function list(method: keyof typeof readers) {
  let [longestTurnMs, lastMs] = [0, threadCpuMs()]
  const endTurn = (): void => {
    longestTurnMs = Math.max(longestTurnMs, threadCpuMs() - lastMs)
    lastMs = threadCpuMs()
  }
  // This is the timer rate of a busy daemon. Without a pause, the turns themselves would be the load.
  const timer = setInterval(endTurn, 1)
  const before = process.cpuUsage()
  const { established } = await readers[method].list(scope)
  const { user, system } = process.cpuUsage(before)
  clearInterval(timer)
  endTurn()
  if (readers.netlink.counters().fromText > 0) throw new Error('this kernel does not support sock_diag')
  return { cpuMs: (user + system) / 1e3, longestTurnMs, established }
}

/** Reconciles a flow table with a new list in each round, as a datapath worker does. */
async function reconcile(rounds: number) {
  const flows = new FlowTable(FLOW_ENTRIES_MAX, sipKey(new Uint8Array(16).fill(7)), { moved() {} })
  const local = new LocalFlows(flows)
  const times = []
  for (let round = 0; round < rounds; round++) {
    local.begin(await readers.netlink.list(scope))
    times.push(timeSlices(local, round * 1_000))
  }
  const entries = [...flows.used()].filter((i) => flows.state[i] === ESTABLISHED && flows.destination[i] === LOCAL)
  if (entries.length !== SOCKETS) throw new Error(`${entries.length} entries for ${SOCKETS} sockets`)
  return times
}

export type SocketLister = { list: typeof list; reconcile: typeof reconcile }
serve({ list, reconcile })
