/** Tests what the eBPF programs do for services without a worker, and how many services fit in the kernel. */
import { afterEach, describe, expect, it } from 'vitest'
import { TABLES } from '../../../datapath/kernel/state/layout.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { B, C, tableOf } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { ipipPacket, pattern, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import { block, restrict } from '../rules/client-filters.ts'

afterEach(() => {
  KernelHarness.closeAll()
  useFamily(4)
})

describe.each([4, 6] as const)('without a worker, IPv%i', (family) => {
  const options = new Uint8Array(4).fill(1)
  const unusual = (source: string) => [
    tcpPacket({ source, options }),
    tcpPacket({ source, dontFragment: false, moreFragments: true, payload: pattern(4) }),
    udpPacket({ source, dontFragment: false, moreFragments: true, payload: pattern(56) }),
  ]

  it('the lists stay in force, also for packets that would be punted', () => {
    useFamily(family)
    const h = restrict(new KernelHarness(), { deny: [block('10.9.0.1/32')] }, [block('10.9.0.2/32')])
    h.stopWorker()
    const verdicts = (source: string) =>
      [tcpPacket({ source }), udpPacket({ source }), ...unusual(source)].map((one) => h.sendUnread(one))
    expect(new Set([...verdicts('10.9.0.1'), ...verdicts('10.9.0.2')])).toEqual(new Set(['drop']))
    const tunneled = (source: string) =>
      unusual(source).map((one) => h.sendUnread(ipipPacket({ source: '10.2.0.1' }, one)))
    expect(new Set([...tunneled('10.9.0.1'), ...tunneled('10.9.0.2')])).toEqual(new Set(['drop']))
    expect(tunneled('10.9.0.3')).toEqual(['punted', 'punted', 'punted'])
    expect(verdicts('10.9.0.3')).toEqual(['local', 'local', 'punted', 'punted', 'punted'])
    expect(h.sendUnread(tcpPacket({ source: '10.9.0.2', options, destinationPort: 22 }))).toBe('punted')
  })

  it.each([0, 1, 5, 6, 11, 12])('a UDP payload of %i bytes is redirected, and delivered from a tunnel', (bytes) => {
    useFamily(family)
    const h = new KernelHarness({ isRemote: true, ring: Uint16Array.of(B, C) })
    h.stopWorker()
    const datagram = (sourcePort: number) => udpPacket({ sourcePort, payload: pattern(bytes) })
    expect([1, 2, 1, 2].map((port) => h.sendUnread(datagram(port)))).toEqual(['mac b', 'ipip c', 'mac b', 'ipip c'])
    const backend = new KernelHarness()
    backend.stopWorker()
    expect(backend.sendUnread(ipipPacket({ source: '10.2.0.1' }, datagram(3)))).toBe('local')
  })

  it.each([false, true])('a remote service is redirected or dropped, never punted (event ring full: %s)', (isFull) => {
    useFamily(family)
    const h = new KernelHarness({ isRemote: true, ring: Uint16Array.of(C, B) })
    h.changeMember(C, { existing: 'hold' })
    h.stopWorker(600_000)
    if (isFull) h.fillEventRing()
    const quic = udpPacket({ payload: Uint8Array.of(0xc0, 0, 0, 0, 1, 8, ...pattern(30)) })
    const connection = ['A', 'PA', 'FA'].map((flags) => tcpPacket({ flags, sequence: 1_001 }))
    expect(new Set([tcpPacket(), ...connection, quic].map((one) => h.sendUnread(one)))).toEqual(new Set(['mac b']))
    expect(new Set(unusual('10.9.0.1').map((one) => h.sendUnread(one)))).toEqual(new Set(['drop']))
  })
})

describe('capacity', () => {
  const addressOf = (i: number): number => parseIpv4('10.50.0.0') + i * 3
  const nodeOf = (table: number, round: number): number => ((table + round) % 2 === 0 ? B : C)
  const tablesOf = (count: number, slots: number, round = 0) =>
    Array.from({ length: count }, (_, i) =>
      tableOf({
        ring: new Uint16Array(Math.min(slots, 1_024)).fill(nodeOf(i, round)),
        hashTable: new Uint16Array(slots).fill(nodeOf(i, round)),
        ...(i % 3 === 0 && { affinity: true }),
      }),
    )
  const services = (tables: number): Partial<Snapshot> => ({
    addresses: Array.from({ length: 1_024 }, (_, i) => ({
      address: addressOf(i),
      role: 'announcer',
      flowMisses: { do: 'local' },
    })),
    services: Array.from({ length: 16_384 }, (_, i) => ({
      protocol: 6,
      port: 1_000 + 10 * (i >> 10),
      lastPort: 1_005 + 10 * (i >> 10),
      address: addressOf(i % 1_024),
      table: i % tables,
      access: i % 16,
    })),
  })
  const synTo = (i: number, sourcePort = 1, source = '10.9.0.9') =>
    tcpPacket({
      source,
      destination: formatIpv4(addressOf(i % 1_024)),
      destinationPort: 1_003 + 10 * (i >> 10),
      sourcePort,
    })
  const hosts = (first: string, count: number) =>
    Array.from({ length: count }, (_, i) => `${formatIpv4(parseIpv4(first) + 2 * i)}/32`)
  const access = Array.from({ length: 16 }, () => ({ deny: hosts('10.10.0.0', 1_024) }))

  function expectInKernel(h: KernelHarness, tables: number, round: number): void {
    expect(h.count('puntedServices')).toBe(0)
    for (let i = 0; i < 16_384; i += 61) {
      expect(h.sendUnread(synTo(i, 1 + round)), `service ${i}`).toBe(
        nodeOf(i % tables, round) === B ? 'mac b' : 'ipip c',
      )
    }
  }

  it('holds 16,384 services, 256 Maglev tables and full lists, also when all tables change or the daemon restarts', () => {
    const h = new KernelHarness({}, 16_384)
    h.change({ ...services(256), tables: tablesOf(256, 16_381), access, bans: hosts('10.20.0.0', 10_000) })
    expectInKernel(h, 256, 0)
    const sources = ['10.10.7.254', '10.20.78.30', '10.20.78.29']
    expect(sources.map((source) => h.sendUnread(synTo(0, 1, source)))).toEqual(['drop', 'drop', 'mac b'])
    h.change({ tables: tablesOf(256, 16_381, 1) })
    expectInKernel(h, 256, 1)
    const next = new KernelHarness({}, 16_384, {}, 'tc', h)
    next.change({ ...h.snapshot, tables: tablesOf(256, 16_381, 2) })
    expectInKernel(next, 256, 2)
  })

  it('holds 1,024 tables, and punts and reports the services of further tables', () => {
    const h = new KernelHarness({}, 16_384)
    h.change({ ...services(TABLES), tables: tablesOf(TABLES, 7), access })
    expectInKernel(h, TABLES, 0)
    h.change({ ...services(2 * TABLES), tables: tablesOf(2 * TABLES, 7) })
    expect(h.count('puntedServices')).toBe(8_192)
    expect([h.sendUnread(synTo(TABLES, 9)), h.send(synTo(TABLES, 9))]).toEqual(['punted', 'mac b'])
  })

  it('punts and reports the services whose slots do not fit, and makes space for new bans', () => {
    const h = new KernelHarness({}, 16_384)
    h.change({ ...services(TABLES), tables: tablesOf(TABLES, 16_381), access })
    h.change({ bans: hosts('10.20.0.0', 10_000) })
    expect(h.count('puntedServices')).toSatisfy((count: number) => count > 0 && count < 12_288)
    expect([0, TABLES - 1].map((i) => h.sendUnread(synTo(i)))).toEqual(['mac b', 'punted'])
    expect(h.sendUnread(synTo(TABLES - 1, 1, '10.20.0.0'))).toBe('drop')
  })

  it('writes nothing again that has not changed', () => {
    const h = restrict(new KernelHarness(), { deny: ['10.0.0.0/8'] }, ['10.1.2.3/32'])
    const written = h.memory.cells.bytes.subarray(0, 4_096).fill(0xee)
    h.change({ tables: h.snapshot.tables.map((table) => ({ ...table, localLimit: 7 })) })
    expect(new Set(written)).toEqual(new Set([0xee]))
  })
})
