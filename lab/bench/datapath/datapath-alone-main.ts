/**
 * Runs the TUN datapath without a daemon or peers, in a private network namespace that is removed when the process
 * exits. It can run the C program in reference.c instead, with the same network. That program has no
 * counters, so the device counters are used. Started by datapath-alone.ts.
 *
 * The interface, addresses and steering filters match a real node. One peer is configured, either at an unused MAC
 * address (`mac`) or behind a gateway with an unused MAC address (`ipip`). Forwarded packets therefore leave through
 * eth0 and are ignored. An nft rule drops local packets before TCP can reply with a RST.
 */
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../system/linux/libc.ts'
import { SocketReader } from '../../../system/sockets/socket-reader.ts'
import { addLine, wantedFilters } from '../../../datapath/linux/tc.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { type AloneSpec, type PacketMode, SERVICE_PORT, setSysctl, VIP } from './datapath-alone.ts'
import { serve } from '../child.ts'
import { allowCollection, inspectIsolates } from '../collected-heap.ts'
import { linkOf } from '../frames.ts'
import { linkCounts, nftCounters, schedulerTimes, workerTimes } from '../kernel-counts.ts'
import { member, tableOf } from '../../harness/core-harness.ts'
import { enterOwnNetworkNamespace } from '../../harness/own-namespace.ts'
import { GARP_EVERY_MS, GARP_SCHEDULE_MS } from '../../../node/base/constants.ts'
import { FLOW_ENTRIES_MAX } from '../../../datapath/flows/table-size.ts'

const DEVICE = 'dpr0'
const NODE_IP = '10.1.0.1'
const GATEWAY = '10.1.0.254'
const UNUSED_MAC = '02:00:00:00:00:fe'
const REMOTE_MEMBER = '10.2.0.1'
const LEASE_MS = 3_600_000
const LEASE_EVERY_MS = 100
const PUBLISH_EVERY_MS = 1_000
const SELF = 0
const PEER = 1

function snapshotFor(mode: PacketMode, ifindex: number): Snapshot {
  const unused = parseMac(UNUSED_MAC)
  const peer =
    mode === 'ipip'
      ? member('b', REMOTE_MEMBER, { mode: 'ipip', ifindex: 0, mac: new Uint8Array(6), macs: [] })
      : member('b', '10.1.0.2', { mode: 'mac', ifindex, mac: unused, macs: [unused] })
  return {
    version: 1,
    self: SELF,
    members: [member('a', NODE_IP, { mode: 'self', macs: [] }), peer],
    addresses: [{ address: parseIpv4(VIP), role: 'other', flowMisses: { do: 'local' } }],
    services: [{ protocol: 6, port: SERVICE_PORT, table: 0 }],
    tables: [tableOf({ ring: mode === 'local' ? new Uint16Array(0) : Uint16Array.of(PEER) })],
    leaseUntilMs: boottimeMs() + LEASE_MS,
  }
}

/** Counters that only grow. `drops` has the packets that the core rejected or that could not be sent, by reason. */
type PacketCounts = Record<'flowEntries' | `packets${'Local' | 'Mac' | 'Ipip' | 'Held'}`, number> & {
  drops: Record<string, number>
}

let datapath: WorkerDatapath
let snapshot: Snapshot
/** Reads the counters and scheduler times of the datapath, or of the C program in its place. */
let read: () => PacketCounts & { ranMs: number; waitedMs: number }
let measureHeaps: Awaited<ReturnType<typeof inspectIsolates>>

async function startDatapath({ mode, workers = 1 }: AloneSpec, ifindex: number, mac: string): Promise<void> {
  datapath = new WorkerDatapath({
    device: DEVICE,
    links: [{ name: 'eth0', ifindex, mac: parseMac(mac), address: parseIpv4(NODE_IP) }],
    flowTableEntries: FLOW_ENTRIES_MAX,
    announce: { scheduleMs: GARP_SCHEDULE_MS, everyMs: GARP_EVERY_MS },
    hashKey: new Uint8Array(16).fill(7),
    workers,
  })
  datapath.onFailure((error) => {
    throw error
  })
  await datapath.open()
  snapshot = snapshotFor(mode, ifindex)
  datapath.publish(snapshot)
  while (datapath.state().snapshotVersion !== 1) await new Promise((resolve) => setTimeout(resolve, 5))
  read = () => {
    const { counters, flowEntries } = datapath.state()
    const { packetsLocal, packetsMac, packetsIpip, packetsHeld, drops } = counters
    return { flowEntries, packetsLocal, packetsMac, packetsIpip, packetsHeld, drops, ...workerTimes(process.pid) }
  }
}

async function startProgram(program: string): Promise<void> {
  const child = spawn(program, [DEVICE], { stdio: ['ignore', 'pipe', 'inherit'] })
  child.on('exit', (code) => {
    throw new Error(`${program} exited with ${code}`)
  })
  await once(child.stdout, 'data')
  const none = { flowEntries: 0, packetsMac: 0, packetsIpip: 0, packetsHeld: 0, drops: {} }
  read = () => {
    // The second column has the packets that the device received from the program.
    const written = new RegExp(`${DEVICE}:\\s*\\d+\\s+(\\d+)`).exec(readFileSync('/proc/self/net/dev', 'utf8'))
    return { ...none, packetsLocal: Number(written?.[1]), ...schedulerTimes(`/proc/${child.pid}`) }
  }
}

/** Runs a command synchronously, because libuv's threads are still in the original network namespace. */
function command(file: string, args: readonly string[], input: readonly string[] = []): string {
  return execFileSync(file, args, { input: input.map((line) => `${line}\n`).join(''), encoding: 'utf8', stdio: 'pipe' })
}

/** Creates eth0, whose other end is peer0 in the blaster's namespace. */
function createNetwork(blasterPid: number): void {
  for (const scope of ['all', 'default']) {
    setSysctl(`ipv4/conf/${scope}/rp_filter`, '0')
    setSysctl(`ipv6/conf/${scope}/disable_ipv6`, '1')
  }
  const lines = [
    'link set lo up',
    `link add eth0 type veth peer name peer0 netns ${blasterPid}`,
    `addr add ${NODE_IP}/24 dev eth0`,
    `addr add ${VIP}/32 dev lo`,
    'link set eth0 up',
    `neigh add ${GATEWAY} lladdr ${UNUSED_MAC} dev eth0 nud permanent`,
    `route add default via ${GATEWAY}`,
  ]
  command('ip', ['-batch', '-'], lines)
  const rule = `ip daddr ${VIP} tcp dport ${SERVICE_PORT} counter drop`
  command('nft', ['-f', '-'], [`table ip bench { chain input { type filter hook input priority 0; ${rule}; }; }`])
}

const alone = {
  /** @returns the MAC address of eth0 */
  async start(spec: AloneSpec, blasterPid: number): Promise<string> {
    createNetwork(blasterPid)
    const { ifindex, address: mac } = linkOf('eth0')
    await (spec.program === undefined ? startDatapath(spec, ifindex, mac) : startProgram(spec.program))
    const filters = wantedFilters({ mac }, [NODE_IP], [VIP]).map((filter) => addLine('eth0', filter, DEVICE))
    command('tc', ['-batch', '-'], ['qdisc add dev eth0 clsact', ...filters])
    return mac
  },

  /** `workerCpuMs` and `workerWaitMs` are the times of all worker threads on a core and in the run queue. */
  sample() {
    const { ranMs, waitedMs, ...counts } = read()
    if (ranMs === 0) throw new Error('the datapath has no thread named dpr-tun')
    return { atMs: performance.now(), ...counts, workerCpuMs: ranMs, workerWaitMs: waitedMs }
  },

  /** Reads the interface counters. This starts processes, which would disturb a measurement. */
  links() {
    const links = command('ip', ['-j', '-s', 'link'])
    const [deliveredPackets] = nftCounters(command('nft', ['-j', 'list', 'table', 'ip', 'bench']))
    return { eth0: linkCounts(links, 'eth0'), device: linkCounts(links, DEVICE), deliveredPackets: deliveredPackets! }
  },

  /** Drives the datapath like a daemon: reads the counters ten times a second, and lists sockets and publishes once a second. */
  async govern(): Promise<void> {
    measureHeaps = await inspectIsolates()
    const reader = new SocketReader()
    const scope = new SocketScope([parseIpv4(VIP)], [SERVICE_PORT])
    let { version } = snapshot
    setInterval(() => {
      if (datapath.state().counters.packetsHeld > 0) throw new Error('the datapath unexpectedly held packets')
      datapath.renewLease(boottimeMs() + LEASE_MS)
    }, LEASE_EVERY_MS)
    const publish = (): void => {
      datapath.publish({ ...snapshot, version: ++version, leaseUntilMs: boottimeMs() + LEASE_MS })
      // The timer restarts after the listing, so that listings never overlap.
      void reader.list(scope).then((sockets) => {
        datapath.reconcileLocal(sockets)
        return timer.refresh()
      })
    }
    const timer = setTimeout(publish, PUBLISH_EVERY_MS)
  },

  /** Measures memory after a forced garbage collection. Requires `govern`. */
  async heap() {
    const heaps = await measureHeaps()
    const { flowEntries, counters } = datapath.state()
    const counts = { flowEntries, flowsRedirected: counters.flowsRedirected, events: counters.events }
    return { atMs: performance.now(), ...heaps, rssBytes: process.memoryUsage.rss(), ...counts }
  },
}

export type DatapathAlone = typeof alone
enterOwnNetworkNamespace()
allowCollection()
serve(alone)
