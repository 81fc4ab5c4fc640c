/**
 * A TUN worker (packet thread). It blocks in poll(2) on its TAP queue, an eventfd and, in the lead worker, the lead's
 * sockets. It never returns to the event loop, so the control plane's callbacks and garbage collection do not delay
 * packets.
 *
 * This file opens the thread's sockets and eBPF maps. packet-worker.ts does the work.
 */
import { randomBytes } from 'node:crypto'
import { flushCompileCache } from 'node:module'
import { getHeapStatistics } from 'node:v8'
import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import { HostError } from '../../system/errors.ts'
import * as libc from '../../system/linux/libc.ts'
import { droppedByDevice } from '../../system/linux/links.ts'
import { sipKey } from '../../system/siphash.ts'
import { COUNTER, sharedCounters } from '../counters.ts'
import { LINKS_MAX } from '../datapath.ts'
import { BypassFlows } from '../kernel/bypass.ts'
import { JUDGED_MARK } from '../kernel/filters-layout.generated.ts'
import { Mapping } from '../kernel/loader/bpf-maps.ts'
import { KernelChannel } from '../kernel/state/kernel-channel.ts'
import { KernelMemory } from '../kernel/state/kernel-memory.ts'
import { KernelFlows } from '../kernel/state/kernel-flows.ts'
import { KernelResponder } from '../kernel/state/kernel-responder.ts'
import { RESPONDER } from '../kernel/state/responder-layout.generated.ts'
import { LastFilters } from '../kernel/state/last-filters.ts'
import { WgIngressDrops } from '../kernel/wg-ingress-drops.ts'
import { socketError } from '../linux/arp-socket.ts'
import {
  IcmpSocket,
  ignoreCachedPathMtu,
  openRawSocket,
  ProbeReplySocket,
  RELAY_PRIORITY,
  routeAsFrom,
  WireguardSocket,
} from '../linux/raw-sockets.ts'
import { METER } from '../requests/layout.generated.ts'
import { LivePlacement } from '../requests/live-placement.ts'
import { IdleCollection } from './idle-collection.ts'
import { LEAD_FDS, type LeadIo } from './lead.ts'
import { CLOSED, OWN_FDS, PacketWorker, type WorkerIo } from './packet-worker.ts'
import { LINUX_ARP } from './responder-links.ts'
import type { FromWorker, ToWorker } from './worker-link.ts'
import type { ThreadSetup } from './worker-thread.ts'

const SEND_BUFFER_BYTES = 8 * 1024 * 1024
const POLLFD_BYTES = 8

// Frees this thread's copy of the compiled code.
flushCompileCache()

const setup = workerData as ThreadSetup
const nodeAddress = setup.links[0]!.address
const pollFds = new libc.NativeMemory(POLLFD_BYTES * (OWN_FDS + LEAD_FDS + LINKS_MAX + 1))
let watched = 0
/** Its descriptor is the last one that is polled. */
let lastFilters: LastFilters | undefined

/** What to close when the thread exits. */
const descriptors: number[] = []
const resources: { close(): void }[] = []

function keep<Resource extends { close(): void }>(resource: Resource): Resource {
  resources.push(resource)
  return resource
}

function reply(message: FromWorker, transfer: ArrayBuffer[] = []): void {
  parentPort!.postMessage(message, transfer)
}

function openSocket(domain: number, protocol: number, what: string): number {
  const fd = libc.socket(domain, libc.SOCK_RAW | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, protocol)
  if (fd < 0) throw socketError(what, libc.errno())
  descriptors.push(fd)
  libc.setIntOption(fd, libc.SOL_SOCKET, libc.SO_SNDBUFFORCE, SEND_BUFFER_BYTES)
  return fd
}

/** Opens the sockets for packets to clients. `ipv6` is -1 on a host without IPv6. */
function openClientSockets(priority: number): { ipv4: number; ipv6: number } {
  const ipv4 = openSocket(libc.AF_INET, libc.IPPROTO_RAW, 'a raw IP socket')
  const ipv6 = openRawSocket(libc.IPPROTO_RAW, libc.AF_INET6)
  if (ipv6 >= 0) descriptors.push(ipv6)
  for (const fd of ipv6 < 0 ? [ipv4] : [ipv4, ipv6]) {
    libc.setIntOption(fd, libc.SOL_SOCKET, libc.SO_MARK, JUDGED_MARK)
    libc.setIntOption(fd, libc.SOL_SOCKET, libc.SO_PRIORITY, priority)
    ignoreCachedPathMtu(fd, fd === ipv4 ? libc.AF_INET : libc.AF_INET6)
  }
  return { ipv4, ipv6 }
}

function openSockets(): WorkerIo['sockets'] {
  const packetFd = openSocket(libc.AF_PACKET, 0, 'a packet socket')
  if (libc.setIntOption(packetFd, libc.SOL_PACKET, libc.PACKET_VNET_HDR, 1) < 0) {
    throw socketError('a packet socket with PACKET_VNET_HDR', libc.errno())
  }
  const rawFd = openSocket(libc.AF_INET, libc.IPPROTO_RAW, 'a raw IP socket')
  // The mark exempts the datapath's own RSTs from RST suppression.
  libc.setIntOption(rawFd, libc.SOL_SOCKET, libc.SO_MARK, JUDGED_MARK)
  const { ipv4: clientFd, ipv6: rawIpv6Fd } = openClientSockets(RELAY_PRIORITY)
  routeAsFrom(rawFd, nodeAddress)
  const wireguard = keep(new WireguardSocket(SEND_BUFFER_BYTES))
  return { packetFd, rawFd, clientFd, rawIpv6Fd, defaultZone: openClientSockets(0), wireguard }
}

function openLead(): LeadIo {
  const icmp = new IcmpSocket(nodeAddress)
  descriptors.push(icmp.fd)
  const probeReplies = new ProbeReplySocket()
  descriptors.push(probeReplies.fd)
  const wgIngressDrops = keep(new WgIngressDrops())
  const memory = setup.kernel && keep(new Mapping(setup.kernel.responder, RESPONDER.bytes))
  const responder = memory && new KernelResponder(memory.view.buffer)
  return { arp: LINUX_ARP, responder, icmp, probeReplies, wgIngressDrops, nonce: randomBytes(4).readUInt32LE() }
}

function openIo(): WorkerIo {
  const sockets = openSockets()
  const bypass = setup.bypass && new BypassFlows(setup.bypass, setup.flowTableEntries)
  const memory =
    setup.kernel && keep(new KernelMemory(setup.kernel, sipKey(setup.placementKey ?? setup.hashKey), libc.boottimeMs()))
  const flows = memory && new KernelFlows(memory, setup.flowTableEntries, libc.boottimeMs)
  lastFilters = memory && keep(new LastFilters(memory.exits))
  const meter = setup.meter === undefined ? undefined : keep(new Mapping(setup.meter, METER.bytes))
  return {
    now: libc.boottimeMs,
    receive: () => receiveMessageOnPort(parentPort!)?.message as ToWorker | undefined,
    reply,
    watch,
    isReady,
    calls: libc.PACKET_CALLS,
    sockets,
    dropped: droppedByDevice,
    lead: setup.index === 0 ? openLead() : undefined,
    live: meter && new LivePlacement(meter.words, libc.monotonicMs),
    bypass,
    kernelFlows: flows,
    mirror: bypass ?? flows,
    openChannel: memory && flows && ((parts) => new KernelChannel({ ...parts, memory, flows, lastFilters })),
  }
}

function watch(leadFds: readonly number[]): void {
  const fds = [setup.tapFd, setup.wakeFd, ...leadFds, lastFilters?.fd ?? -1]
  for (const [i, fd] of fds.entries()) {
    pollFds.view.setInt32(i * POLLFD_BYTES, fd, true)
    pollFds.view.setInt16(i * POLLFD_BYTES + 4, libc.POLLIN, true)
    // Clear revents for the interface sockets, which may have changed. The fixed descriptors keep theirs.
    if (i >= OWN_FDS + LEAD_FDS) pollFds.view.setInt16(i * POLLFD_BYTES + 6, 0, true)
  }
  watched = fds.length
}

function isReady(index: number): boolean {
  return pollFds.view.getInt16(index * POLLFD_BYTES + 6, true) !== 0
}

function runUntilClosed(worker: PacketWorker): void {
  const { values } = sharedCounters(setup.shared[setup.index]!)
  const wakeCount = new libc.NativeMemory(8)
  const collection = new IdleCollection(libc.boottimeMs(), () => {
    const { used_heap_size: heap, external_memory: external } = getHeapStatistics()
    return heap + external
  })
  for (let sleepMs = 0; sleepMs !== CLOSED;) {
    libc.poll(pollFds.address, watched, sleepMs)
    if (isReady(1)) libc.read(setup.wakeFd, wakeCount.address, 8)
    const nowMs = libc.boottimeMs()
    if (isReady(watched - 1)) lastFilters?.notified(nowMs)
    sleepMs = worker.turn(nowMs)
    const packets = values[COUNTER.framesRead]! + values[COUNTER.packetsBypassed]!
    // cli/dpr exposes `gc` in the daemon.
    if (collection.isDue(packets, nowMs)) globalThis.gc?.()
  }
}

try {
  const worker = keep(new PacketWorker(setup, openIo()))
  reply({ type: 'ready' })
  runUntilClosed(worker)
} catch (error) {
  if (!(error instanceof HostError)) throw error
  reply({ type: 'refused', code: error.code, message: error.message, remedy: error.remedy })
} finally {
  for (const resource of resources.toReversed()) resource.close()
  for (const fd of descriptors) libc.close(fd)
}
