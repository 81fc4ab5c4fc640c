/**
 * Counts the drops that the datapath reports when adding an Ethernet header fails. Runs in its own network namespace,
 * with `lo` in place of the WireGuard device.
 */
import { execFileSync } from 'node:child_process'
import { WG_INGRESS_PRIORITY, WgIngressDrops } from '../../../datapath/kernel/wg-ingress-drops.ts'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { putFilter } from '../../../datapath/kernel/loader/tc-filter.ts'
import { runRepeatedly } from '../../../lab/harness/bpf-calls.ts'
import { ipipPacket, tcpPacket } from '../../../lab/harness/packets.ts'

const LOOPBACK = 1
/** Each run adds another header to the same packet, until the kernel refuses. */
const RUNS = 2_000
const BEFORE = [0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 9, 0x08, 0x00]

execFileSync('ip', ['link', 'set', 'lo', 'up'])
execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
const constants = new Uint8Array(12)
const { programs } = loadObject({ path: 'wg-ingress.bpf.o', programs: ['dpr_inlet'], maps: [], constants })
const { errno, reason } = putFilter(
  { ifindex: LOOPBACK, priority: WG_INGRESS_PRIORITY },
  programs.dpr_inlet,
  'dpr-inlet',
)
if (errno !== 0) throw new Error(reason)
const drops = new WgIngressDrops()
drops.follow(LOOPBACK)
const tunnelled = Buffer.from([...BEFORE, ...ipipPacket({}, tcpPacket())])
runRepeatedly(programs.dpr_inlet, tunnelled, 1)
const before = drops.grown()
const { verdict } = runRepeatedly(programs.dpr_inlet, tunnelled, RUNS)
const after = drops.grown()
console.log(JSON.stringify({ before, verdict, isCounted: after > 0, again: drops.grown() }))
drops.close()
