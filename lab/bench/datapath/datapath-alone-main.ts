/**
 * Runs the TUN datapath without a daemon or peers, in a private network namespace that is removed when the process
 * exits. It can run the C program in reference.c instead, with the same network and IPC messages. That program has no
 * counters, so the device counters are used. Spawned by datapath-alone.ts and controlled over IPC.
 *
 * The interface, addresses and steering filters match a real node. One peer is configured, either at an unused MAC
 * address (`mac`) or behind a gateway with an unused MAC address (`ipip`). Forwarded packets therefore leave through
 * eth0 and are ignored. An nft rule drops local packets before TCP can reply with a RST.
 */
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { boottimeMs } from '../../../datapath/linux/libc.ts'
import { SocketReader } from '../../../datapath/linux/socket-reader.ts'
import { addLine, wantedFilters } from '../../../datapath/linux/tc.ts'
import { parseIpv4, parseMac } from '../../../datapath/packet/bytes.ts'
import { SocketScope } from '../../../datapath/rules/local-sockets.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { allowCollection, IsolateHeaps } from '../collected-heap.ts'
import {
  DATAPATH_ADDRESS,
  DATAPATH_DEVICE,
  type DatapathSample,
  type FromDatapath,
  type HeapSample,
  type PacketMode,
  VIP,
  SERVICE_PORT,
  type ToDatapath,
} from './datapath-alone.ts'
import { linkCounts, schedulerTimes, workerTimes } from '../kernel-counts.ts'
import { member, tableOf } from '../../harness/core-harness.ts'
import { enterOwnNetworkNamespace } from '../../harness/own-namespace.ts'
import { DEFAULTS } from '../../../node/config/keys.ts'
import { GARP_EVERY_MS, GARP_SCHEDULE_MS } from '../../../node/constants.ts'

const REMOTE_MEMBER = '10.2.0.1'
const LEASE_MS = 3_600_000
const LEASE_EVERY_MS = 100
const PUBLISH_EVERY_MS = 1_000
/** Place of received packets in a line of /proc/net/dev, after the name. */
const RX_PACKETS = 1
const SELF = 0
const PEER = 1

type Setup = Extract<ToDatapath, { type: 'setup' }>

function snapshotFor(mode: PacketMode, ifindex: number): Snapshot {
  const nobody = parseMac(NOBODYS_MAC)
  const peer =
    mode === 'ipip'
      ? member('b', REMOTE_MEMBER, { mode: 'ipip', ifindex: 0, mac: new Uint8Array(6), macs: [] })
      : member('b', '10.1.0.2', { mode: 'mac', ifindex, mac: nobody, macs: [nobody] })
  return {
    version: 1,
    self: SELF,
    members: [member('a', DATAPATH_ADDRESS, { mode: 'self', macs: [] }), peer],
    addresses: [{ address: parseIpv4(VIP), role: 'other', flowMisses: { do: 'local' } }],
    services: [{ protocol: 6, port: SERVICE_PORT, table: 0 }],
    tables: [tableOf({ ring: mode === 'local' ? new Uint16Array(0) : Uint16Array.of(PEER) })],
    leaseUntilMs: boottimeMs() + LEASE_MS,
  }
}

/** Engine that is measured, or the C program in its place. */
interface Measured {
  /** MAC address of eth0. */
  mac: string
  sample(): Omit<DatapathSample, 'links'>
}

interface MeasuredDatapath extends Measured {
  datapath: WorkerDatapath
  snapshot: Snapshot
}

function sampleOf(datapath: WorkerDatapath): Omit<DatapathSample, 'links'> {
  const { counters, flowEntries } = datapath.state()
  const atMs = performance.now()
  const { ranMs, waitedMs } = workerTimes(process.pid)
  if (ranMs === 0) throw new Error('the datapath has no thread named dpr-tun')
  const { packetsLocal, packetsMac, packetsIpip, packetsHeld, drops } = counters
  const packets = { packetsLocal, packetsMac, packetsIpip, packetsHeld, drops }
  return { atMs, flowEntries, ...packets, workerCpuMs: ranMs, workerWaitMs: waitedMs }
}

async function startDatapath({ mode, workers, blasterPid }: Setup): Promise<MeasuredDatapath> {
  const { ifindex, mac } = makeNetwork(blasterPid)
  const datapath = new WorkerDatapath({
    device: DATAPATH_DEVICE,
    links: [{ name: 'eth0', ifindex, mac: parseMac(mac), address: parseIpv4(DATAPATH_ADDRESS) }],
    flowTableEntries: DEFAULTS.datapath.flowTableEntries,
    announce: { scheduleMs: GARP_SCHEDULE_MS, everyMs: GARP_EVERY_MS },
    hashKey: new Uint8Array(16).fill(7),
    workers,
  })
  datapath.onFailure((error) => {
    throw error
  })
  await datapath.open()
  const snapshot = snapshotFor(mode, ifindex)
  datapath.publish(snapshot)
  while (datapath.state().snapshotVersion !== 1) await new Promise((resolve) => setTimeout(resolve, 5))
  steer(mac)
  return { datapath, snapshot, mac, sample: () => sampleOf(datapath) }
}

async function startProgram(program: string, blasterPid: number): Promise<Measured> {
  const { mac } = makeNetwork(blasterPid)
  const child = spawn(program, [DATAPATH_DEVICE], { stdio: ['ignore', 'pipe', 'inherit'] })
  child.on('exit', (code) => {
    console.error(`${program} exited with ${code}`)
    process.exit(1)
  })
  await once(child.stdout, 'data')
  steer(mac)
  const sample = (): Omit<DatapathSample, 'links'> => {
    const atMs = performance.now()
    const { ranMs, waitedMs } = schedulerTimes(`/proc/${child.pid}`)
    const packets = { packetsLocal: writtenPackets(), packetsMac: 0, packetsIpip: 0, packetsHeld: 0, drops: {} }
    return { atMs, flowEntries: 0, ...packets, workerCpuMs: ranMs, workerWaitMs: waitedMs }
  }
  return { mac, sample }
}

/** Number of packets that the program has written to its device. */
function writtenPackets(): number {
  const device = new RegExp(`^\\s*${DATAPATH_DEVICE}:\\s*(.*)$`, 'm')
  const fields = device.exec(readFileSync('/proc/self/net/dev', 'utf8'))?.[1]?.split(/\s+/)
  return Number(fields?.[RX_PACKETS])
}

/** Does what a daemon does meanwhile: reads the counters ten times a second, lists sockets and publishes once a second. */
function govern(datapath: WorkerDatapath, snapshot: Snapshot): void {
  const reader = new SocketReader()
  const scope = new SocketScope([parseIpv4(VIP)], [SERVICE_PORT])
  let { version } = snapshot
  setInterval(() => {
    if (datapath.state().counters.packetsHeld > 0) throw new Error('the datapath unexpectedly held packets')
    datapath.renewLease(boottimeMs() + LEASE_MS)
  }, LEASE_EVERY_MS)
  let listing = false
  const list = async (): Promise<void> => {
    // Sockets are listed one list at a time, however long the machine takes for it.
    if (listing) return
    listing = true
    const sockets = await reader.list(scope)
    listing = false
    datapath.reconcileLocal(sockets)
  }
  setInterval(() => {
    datapath.publish({ ...snapshot, version: ++version, leaseUntilMs: boottimeMs() + LEASE_MS })
    void list()
  }, PUBLISH_EVERY_MS)
}

async function heapSample(datapath: WorkerDatapath, heaps: IsolateHeaps): Promise<HeapSample> {
  const [main, worker] = [await heaps.main(), await heaps.worker()]
  const { flowEntries, counters } = datapath.state()
  const { flowsRedirected, events } = counters
  const rssBytes = process.memoryUsage.rss()
  return { atMs: performance.now(), main, worker, rssBytes, flowEntries, flowsRedirected, events }
}

function reply(message: FromDatapath): void {
  process.send!(message)
}

async function answer(message: ToDatapath): Promise<void> {
  switch (message.type) {
    case 'setup':
      if (message.program === undefined) measured = made = await startDatapath(message)
      else measured = await startProgram(message.program, message.blasterPid)
      reply({ type: 'ready', mac: measured.mac })
      break
    case 'sample':
      reply({ type: 'sample', sample: { ...measured!.sample(), ...(message.links ? { links: linkSample() } : {}) } })
      break
    case 'govern':
      await heaps.open()
      govern(made!.datapath, made!.snapshot)
      reply({ type: 'governed' })
      break
    case 'heap':
      reply({ type: 'heap', heap: await heapSample(made!.datapath, heaps) })
      break
  }
}

const GATEWAY = '10.1.0.254'
const NOBODYS_MAC = '02:00:00:00:00:fe'

/** Runs a command, synchronously on purpose: libuv's threads were born in the namespace that we left. */
function command(file: string, args: readonly string[], input = ''): string {
  return execFileSync(file, args, { input, encoding: 'utf8', stdio: ['pipe', 'pipe', 'pipe'] })
}

function setSysctl(key: string, value: string): void {
  const file = `/proc/sys/net/${key}`
  if (existsSync(file)) writeFileSync(file, value)
}

/** @returns ifindex and MAC of eth0, whose other end is peer0 in the blaster's namespace */
function makeNetwork(blasterPid: number): { ifindex: number; mac: string } {
  for (const scope of ['all', 'default']) {
    setSysctl(`ipv4/conf/${scope}/rp_filter`, '0')
    setSysctl(`ipv6/conf/${scope}/disable_ipv6`, '1')
  }
  const lines = [
    'link set lo up',
    `link add eth0 type veth peer name peer0 netns ${blasterPid}`,
    `addr add ${DATAPATH_ADDRESS}/24 dev eth0`,
    `addr add ${VIP}/32 dev lo`,
    'link set eth0 up',
    `neigh add ${GATEWAY} lladdr ${NOBODYS_MAC} dev eth0 nud permanent`,
    `route add default via ${GATEWAY}`,
  ]
  command('ip', ['-batch', '-'], `${lines.join('\n')}\n`)
  const rule = `ip daddr ${VIP} tcp dport ${SERVICE_PORT} counter drop`
  const chain = `chain input {\ntype filter hook input priority 0;\n${rule}\n}`
  command('nft', ['-f', '-'], `table ip bench {\n${chain}\n}\n`)
  const listed = JSON.parse(command('ip', ['-j', 'link', 'show', 'eth0'])) as { ifindex: number; address: string }[]
  return { ifindex: listed[0]!.ifindex, mac: listed[0]!.address }
}

/** Steers packets for the VIP to the device, which must exist. */
function steer(mac: string): void {
  const filters = wantedFilters({ mac }, [DATAPATH_ADDRESS], [VIP])
  const lines = ['qdisc add dev eth0 clsact', ...filters.map((filter) => addLine('eth0', filter, DATAPATH_DEVICE))]
  command('tc', ['-batch', '-'], `${lines.join('\n')}\n`)
}

/** Counts of the interfaces, and of packets that were delivered. Reading them costs processes. */
function linkSample(): NonNullable<DatapathSample['links']> {
  const links = command('ip', ['-j', '-s', 'link'])
  const table = JSON.parse(command('nft', ['-j', 'list', 'table', 'ip', 'bench'])) as {
    nftables: { rule?: { expr: { counter?: { packets: number } }[] } }[]
  }
  const counter = table.nftables.flatMap(({ rule }) => rule?.expr ?? []).find((part) => part.counter !== undefined)
  return {
    eth0: linkCounts(links, 'eth0'),
    device: linkCounts(links, DATAPATH_DEVICE),
    deliveredPackets: counter!.counter!.packets,
  }
}

let measured: Measured | undefined
/** Engine that is measured; undefined if it is the C program. */
let made: MeasuredDatapath | undefined
enterOwnNetworkNamespace()
allowCollection()
const heaps = new IsolateHeaps()
process.on('disconnect', () => process.exit())
process.on('message', (message: ToDatapath) => void answer(message))
