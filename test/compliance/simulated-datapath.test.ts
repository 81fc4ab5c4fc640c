/** Runs the compliance suites on the simulated datapath, and tests what its host does around a daemon's crash. */
import { describe, expect, it } from 'vitest'
import { whoHas } from '../../datapath/packet/arp.ts'
import { Harness, P1 } from '../../lab/harness/core-harness.ts'
import { frameOf } from '../../lab/harness/kernel-harness.ts'
import { tcpPacket } from '../../lab/harness/packets.ts'
import { SimulatedFloatingFilter } from '../../lab/world/datapath/floating-filter.ts'
import { Headers } from '../../lab/world/datapath/headers.ts'
import type { Process } from '../../lab/world/machine/kernel.ts'
import { describeFrame, isIpv4 } from '../../lab/world/network/frames.ts'
import { parseMac } from '../../system/ip/bytes.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import { datapathCompliance } from './datapath-suite.ts'
import { floatingFilterCompliance, programsCompliance } from './programs-suite.ts'
import { PLAN, RecordingHost } from './simulated-datapath-host.ts'

/** The datapath suite runs in real time. */
const REAL_TIME: Process = {
  state: 'running',
  post: (task, ms) => clearTimeout.bind(undefined, setTimeout(task, ms)),
  onExit: () => undefined,
}

datapathCompliance('simulated', () => new RecordingHost(boottimeMs).load('tun', REAL_TIME).datapath)

programsCompliance(() => {
  const host = new RecordingHost()
  const { filters, nic, sent, received } = host
  let daemon: Awaited<ReturnType<RecordingHost['start']>>
  return {
    start: async (snapshot) => void (daemon = await host.start('bpf', snapshot)),
    publish: (snapshot) => daemon.publish(snapshot),
    crash() {
      daemon.process.exit()
      return host.pass(2_000)
    },
    ingress(frame) {
      sent.length = received.length = 0
      if (!filters.programs!.ingress(nic, frame, new Headers(frame))) return 'punted'
      return sent[0] ?? (received.length > 0 ? 'local' : 'dropped')
    },
    egress(frame) {
      sent.length = 0
      filters.egress(nic, frame)
      return sent[0] ?? 'punted'
    },
    delivery: () => daemon.choice.delivery!,
    now: filters.kernel.now,
  }
})

floatingFilterCompliance(() => {
  const filter = new SimulatedFloatingFilter()
  return { filter, run: (hook, frame) => filter[hook](frame, new Headers(frame), false) }
})

describe('the simulated host', () => {
  const { snapshot } = new Harness()
  const [VIP, OTHER_MAC] = [parseIpv4(P1), parseMac('02:00:00:00:00:77')]

  async function send(host: RecordingHost, flags: string) {
    const frame = frameOf(tcpPacket({ flags }))
    frame.set(host.nic.mac)
    host.sent.length = host.received.length = 0
    host.filters.ingress(host.nic, frame)
    await host.pass(1)
    return host.sent.some(isIpv4) ? 'forwarded' : host.received[0]
  }

  it('queues packets and ARP requests while the TUN datapath is stalled', async () => {
    const host = new RecordingHost()
    const { process } = await host.start('tun', snapshot)
    expect(await send(host, 'S')).toBe('forwarded')
    process.stall()
    host.filters.ingress(host.nic, whoHas(OTHER_MAC, parseIpv4('10.1.0.77'), VIP))
    expect(await send(host, 'A')).toBeUndefined()
    process.resume()
    await host.pass(1)
    expect(host.sent.map(describeFrame)).toEqual([expect.stringMatching(/^TCP/), `ARP reply from ${P1}`])
  })

  it('lets a local flow bypass a stalled TUN datapath', async () => {
    const host = new RecordingHost()
    const { process } = await host.start('tun', new Harness({ localLimit: Infinity }).snapshot)
    for (const flags of ['S', 'A']) await send(host, flags)
    process.stall()
    expect([await send(host, 'A'), await send(host, 'FA')]).toEqual([{ mayReset: true }, undefined])
  })

  it('fails open after a crash, and keeps its routes and RST suppression for a limited time', async () => {
    const host = new RecordingHost()
    const plan = { ...PLAN, anycast: [P1], routes: { addresses: [P1], leaseSeconds: 5 } }
    const { process } = await host.start('tun', snapshot, plan)
    process.exit()
    expect(await send(host, 'A')).toBeUndefined()
    await host.pass(100)
    expect([await send(host, 'A'), host.filters.routes()]).toEqual([{ mayReset: false }, [VIP]])
    await host.pass(60_000)
    expect([await send(host, 'A'), host.filters.routes()]).toEqual([{ mayReset: true }, []])
  })

  it('answers ARP for a crashed eBPF datapath until a peer announces the VIP', async () => {
    const host = new RecordingHost()
    const { process, setup } = await host.start('bpf', snapshot)
    await host.run(setup.announced({ interfaces: PLAN.interfaces, addresses: [P1] }))
    process.exit()
    await host.pass(100)
    expect(host.filters.answered()).toEqual([VIP])
    host.filters.ingress(host.nic, whoHas(OTHER_MAC, VIP, VIP))
    expect(host.filters.answered()).toEqual([])
  })
})
