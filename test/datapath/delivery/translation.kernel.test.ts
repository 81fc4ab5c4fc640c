/**
 * Packet-level tests of the delivery eBPF programs. Each translated frame must equal a frame built from scratch, byte
 * for byte.
 */
import { execFileSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { removeDeliveryFilters } from '../../../datapath/delivery/filters.ts'
import { type OverrideAction, OverrideMap } from '../../../datapath/delivery/overrides.ts'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { put16 } from '../../../system/ip/bytes.ts'
import { formatIpv6, ipNumber } from '../../../system/ip/ip-text.ts'
import { SocketList, SocketScope, TCP_ESTABLISHED } from '../../../system/sockets/local-sockets.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { icmpError, ipPacket, ipv6Of, pattern, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import type { TcpFields } from '../../../lab/harness/packets.ts'
import { untilPasses } from '../../patience.ts'

const [CLIENT, OWN, ALIAS, OTHER_ALIAS] = ['10.9.0.9', '10.1.0.2', '250.1.0.1', '250.1.0.3']
const [VIP, ANCHOR] = ['203.0.113.10', '10.19.0.5']
const TC_ACT_SHOT = 2
/** The kernel runs test frames on the loopback device. */
const LOOPBACK = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: OWN }
const MSS = 1_300
const sh = (script: string) => execFileSync('sh', ['-ec', script], { encoding: 'utf8' })
const mssOption = (mss: number, ...before: number[]) =>
  Uint8Array.from([...before, 2, 4, mss >> 8, mss & 0xff, 0, 0, 0, 0].slice(0, (before.length + 7) & ~3))

beforeAll(() => {
  enterOwnNetworkNamespace()
  execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
  for (const address of [VIP, ANCHOR, OWN, '127.0.0.1']) execFileSync('ip', ['address', 'add', address, 'dev', 'lo'])
})
afterAll(() => useFamily(4))

describe.each([4, 6] as const)('IPv%i', (family) => {
  const text = (address: string): string => (family === 4 ? address : formatIpv6(ipv6Of(address)))
  const number = (address: string): number => ipNumber(text(address))
  const plan: HostPlan = {
    device: 'dpr0',
    interfaces: [LOOPBACK],
    vips: [text(ALIAS)],
    clamps: [{ address: text(ALIAS), mss: MSS, isBothWays: true }],
  }
  let delivery: Delivery

  function open(): Delivery {
    const opened = new Delivery([LOOPBACK.ifindex], 0)
    opened.slots.assign([
      { protocol: 'tcp', port: 80 },
      { protocol: 'udp', port: 53 },
    ])
    opened.setOwnAddresses([text(OWN)])
    opened.attach(plan)
    opened.beginTranslating()
    return opened
  }
  beforeEach(() => {
    useFamily(family)
    delivery = open()
  })
  afterEach(() => {
    removeDeliveryFilters(LOOPBACK)
    delivery.close()
  })

  function run(program: 'dpr_from_tun' | 'dpr_depart' | 'dpr_unjudged', packet: Uint8Array, isTunnelled = false) {
    const frame = new Uint8Array(14 + packet.length)
    frame[6] = isTunnelled ? 0 : 2
    put16(frame, 12, family === 4 ? 0x0800 : 0x86dd)
    frame.set(packet, 14)
    const { verdict, frame: out } = runBpfProgram(delivery.program(program), frame)
    return verdict === TC_ACT_SHOT ? undefined : new Uint8Array(out.subarray(14))
  }
  const redirected = (packet: Uint8Array) => run('dpr_from_tun', packet, true)
  const direct = (packet: Uint8Array) => run('dpr_from_tun', packet)
  const departs = (packet: Uint8Array) => run('dpr_depart', packet)
  const request = (destination: string, fields: TcpFields = {}) => tcpPacket({ destination, ...fields })
  const reply = (source: string, fields: TcpFields = {}) =>
    tcpPacket({ source, destination: CLIENT, sourcePort: 80, destinationPort: 40_000, flags: 'A', ...fields })
  const datagram = (destination: string, fields = {}) => udpPacket({ destination, payload: pattern(64), ...fields })
  const answer = (source: string, fields = {}) =>
    udpPacket({ source, destination: CLIENT, sourcePort: 53, destinationPort: 40_000, payload: pattern(64), ...fields })
  const clientPortOf = (packet: Uint8Array | undefined): number =>
    Buffer.from(packet!).readUInt16BE(family === 4 ? 20 : 40)

  it('translates a redirected connection to the node IP, and its replies back to the alias address', () => {
    expect(redirected(request(ALIAS))).toEqual(request(OWN))
    expect(departs(reply(OWN, { flags: 'SA' }))).toEqual(reply(ALIAS, { flags: 'SA' }))
    const data = { flags: 'PA', payload: pattern(333), options: Uint8Array.of(1, 1, 1, 0) }
    expect(redirected(request(ALIAS, data))).toEqual(request(OWN, data))
    expect(departs(reply(OWN, data))).toEqual(reply(ALIAS, data))
  })

  it('counts only open redirected connections as the usage of the table', { tags: 'long' }, () => {
    const usedAfter = (address: string, flags: string): number => {
      const [send, firstPort] = address === OWN ? [direct, 10_000] : [redirected, 20_000]
      for (let port = firstPort; port < firstPort + 1_000; port++) {
        send(request(address, { sourcePort: port, flags }))
        departs(reply(OWN, { destinationPort: port, flags: flags === 'S' ? 'SA' : flags }))
      }
      return delivery.table.usage()!.used
    }
    expect(delivery.table.usage()).toEqual({ used: 0, max: 8_192 })
    expect([usedAfter(OWN, 'S'), usedAfter(OWN, 'A'), usedAfter(ALIAS, 'S')]).toEqual([0, 0, 0])
    // The standard deviation of the estimate is 84.
    expect(Math.abs(usedAfter(ALIAS, 'A') - 1_000)).toBeLessThan(600)
    expect(usedAfter(ALIAS, 'FA')).toBe(0)
  })

  function override(action: OverrideAction, client = CLIENT): void {
    const slot = delivery.slots.slotOf({ protocol: 'tcp', port: 80 })
    const clients = `${text(client)}/${family === 4 ? 32 : 128}`
    const map = new OverrideMap(delivery.maps.overrides, delivery.overridesMax)
    map.keepOnly([])
    expect(map.set({ ifindex: 1, address: text(VIP), slot }, [{ clients, action }])).toBe(true)
  }

  function setTargets(tcp: number, udp: number): void {
    delivery.setOwnAddresses([text(OWN)], false)
    delivery.slots.assign([
      { protocol: 'tcp', port: 80, gate: { failsClosed: false, targetPort: tcp } },
      { protocol: 'udp', port: 53, gate: { failsClosed: false, targetPort: udp } },
    ])
  }

  it('keeps a flow to a target port apart from a direct one, if that port is the service port', () => {
    setTargets(80, 53)
    for (const [ask, respond] of [
      [request, reply],
      [datagram, answer],
    ] as const) {
      expect(direct(ask(OWN))).toEqual(ask(OWN))
      const translated = direct(ask(VIP))
      const port = clientPortOf(translated)
      expect(translated).toEqual(ask(OWN, { sourcePort: port }))
      expect(departs(respond(OWN, { destinationPort: port }))).toEqual(respond(VIP))
      expect(departs(respond(OWN))).toEqual(respond(OWN))
    }
  })

  it('moves a UDP session to a changed target port', () => {
    for (const port of [53, 5_353]) {
      setTargets(80, port)
      expect(direct(datagram(VIP))).toEqual(datagram(OWN, { destinationPort: port }))
      expect(departs(answer(OWN, { sourcePort: port }))).toEqual(answer(VIP))
    }
  })

  it('leaves a blocked client at the VIP, across a restart and until its override is removed', () => {
    setTargets(80, 53)
    override('keep-blocked')
    delivery.close()
    delivery = open()
    setTargets(80, 53)
    expect(direct(request(VIP))).toEqual(request(VIP))
    override('keep-blocked', '10.9.0.10')
    expect(direct(request(VIP))).toEqual(request(OWN))
  })

  if (family === 4) {
    const listen = async (address: string): Promise<void> => {
      delivery.table.setAnchors({ [VIP]: ANCHOR })
      const servers = [createServer().listen(80, address), createSocket('udp4').bind(53, address)]
      onTestFinished(() => servers.forEach((server) => server.close()))
      await Promise.all(servers.map((server) => once(server, 'listening')))
    }

    it.each([
      [ANCHOR, ANCHOR],
      ['0.0.0.0', VIP],
      [VIP, VIP],
      [OWN, VIP],
      ['127.0.0.1', VIP],
    ])("with a server on %s, delivers a floating IP's flows to %s", async (bound, local) => {
      await listen(bound)
      expect(redirected(request(VIP))).toEqual(request(local))
      expect(run('dpr_unjudged', request(VIP, { flags: 'A' }))).toEqual(request(local, { flags: 'A' }))
      expect(departs(reply(local))).toEqual(reply(VIP))
      expect(departs(reply(OWN))).toEqual(reply(OWN))
      expect(direct(datagram(VIP))).toEqual(datagram(local))
      expect(departs(answer(local))).toEqual(answer(VIP))
      const list = new SocketList(new SocketScope([number(VIP)], [80], undefined, delivery.table), 0)
      for (const address of [local, OWN]) list.add(number(CLIENT), 40_000, number(address), 80, TCP_ESTABLISHED)
      expect([...list.finish().vip]).toEqual([number(VIP)])
    })

    it.each([
      ['0.0.0.0', 'anchor', ANCHOR],
      [VIP, 'anchor', VIP],
      [VIP, 'anchor-blocked', ANCHOR],
      [ANCHOR, 'keep', VIP],
    ] as const)('with a server on %s and the override %s, delivers to %s', async (bound, action, local) => {
      await listen(bound)
      override(action)
      expect(direct(request(VIP))).toEqual(request(local))
    })

    /** The socket outlasts the test, so it needs a port of its own. */
    async function leaveHalfOpen(address: string, { sourcePort }: TcpFields): Promise<void> {
      await listen(address)
      sh(`ip address add ${CLIENT} dev lo; ip link set lo up
        nft 'table ip loss { chain input { type filter hook input priority 0; tcp sport 80 drop; }; }'`)
      const client = connect({ host: address, port: 80, localAddress: CLIENT, localPort: sourcePort })
      onTestFinished(() => {
        client.destroy()
        sh(`ip link set lo down; ip address delete ${CLIENT}/32 dev lo; nft delete table ip loss`)
      })
      await untilPasses(() => expect(sh('ss -Htn state syn-recv')).toContain(`${CLIENT}:${sourcePort}`))
    }

    it("keeps a retransmitted SYN from the target port if a proxy's socket at the VIP is half-open", async () => {
      const held = { sourcePort: 39_999 }
      await leaveHalfOpen(VIP, held)
      setTargets(8_080, 53)
      expect(direct(request(VIP, held))).toEqual(request(VIP, held))
      expect(direct(request(VIP))).toEqual(request(OWN, { destinationPort: 8_080 }))
    })

    it("drops a direct SYN at a closed gate, although a redirected flow's half-open socket has its tuple", async () => {
      const held = { sourcePort: 39_998 }
      removeDeliveryFilters(LOOPBACK)
      expect(redirected(request(ALIAS, held))).toEqual(request(OWN, held))
      await leaveHalfOpen(OWN, held)
      delivery.slots.assign([{ protocol: 'tcp', port: 80, gate: { failsClosed: true, targetPort: undefined } }])
      expect(direct(request(OWN, held))).toBeUndefined()
    })

    it('adopts an older connection to a container that is published on the anchor', () => {
      delivery.table.setAnchors({ [VIP]: ANCHOR })
      override('anchor')
      expect(direct(request(VIP, { flags: 'A' }))).toEqual(request(ANCHOR, { flags: 'A' }))
    })

    it("keeps a peer's connection away from the anchor while no daemon runs", async () => {
      await listen(ANCHOR)
      expect(run('dpr_unjudged', request(VIP, { flags: 'A' }))).toEqual(request(VIP, { flags: 'A' }))
    })
  }

  it('does not translate direct connections, other ports or connections that predate the table', () => {
    expect(direct(request(OWN))).toEqual(request(OWN))
    expect(departs(reply(OWN))).toEqual(reply(OWN))
    for (const fields of [{ sourcePort: 40_001, flags: 'A' }, { destinationPort: 81 }]) {
      expect(redirected(request(ALIAS, fields))).toEqual(request(ALIAS, fields))
    }
  })

  it("samples direct packets, but not another host's packets that a switch has flooded", () => {
    const samples = () => delivery.slots.sampledRoutes().filter(({ sample }) => sample !== undefined).length
    run('dpr_unjudged', datagram('10.1.0.3'))
    expect(samples()).toBe(0)
    run('dpr_unjudged', datagram(OWN))
    expect(samples()).toBe(1)
  })

  it('finds the slot of a port in a range, and prefers the service that lists the address', () => {
    const many = Array.from({ length: 300 }, (_, i) => ({ protocol: 'udp' as const, port: 1_000 + i }))
    const [range, listed] = delivery.slots.assign([
      { protocol: 'udp', port: 50, last: 60 },
      { protocol: 'udp', port: 53, addresses: [number(OTHER_ALIAS)] },
      ...many,
    ])
    const sampled = (destination: string, destinationPort: number) => {
      redirected(datagram(destination, { destinationPort }))
      const routes = delivery.slots.sampledRoutes()
      for (const route of routes) route.dropSample()
      return routes[0]?.slot
    }
    expect([49, 50, 53, 60, 61].map((port) => sampled(ALIAS, port))).toEqual([
      undefined,
      range,
      range,
      range,
      undefined,
    ])
    expect([52, 53, 54].map((port) => sampled(OTHER_ALIAS, port))).toEqual([range, listed, range])
  })

  const BEFORE_MSS = [[], [1], [3, 3, 7, 4, 2], Array<number>(36).fill(1)].map((bytes) => [bytes])

  it.each(BEFORE_MSS)('clamps a connection that keeps its alias address, after the options %j', (before) => {
    const [large, small] = [1_460, MSS].map((mss) => ({ tcpOptions: mssOption(mss, ...before) }))
    expect(departs(reply(ALIAS, { flags: 'SA', ...large }))).toEqual(reply(ALIAS, { flags: 'SA', ...small }))
    expect(departs(reply(OWN, { flags: 'SA', ...large }))).toEqual(reply(OWN, { flags: 'SA', ...large }))
    delivery.suspend()
    expect(redirected(request(ALIAS, large))).toEqual(request(ALIAS, small))
    expect(direct(request(OWN, large))).toEqual(request(OWN, large))
  })

  it.each(BEFORE_MSS)('clamps the MSS in both directions, after the options %j', (before) => {
    const [large, small] = [1_460, MSS].map((mss) => ({ tcpOptions: mssOption(mss, ...before) }))
    expect(redirected(request(ALIAS, large))).toEqual(request(OWN, small))
    expect(departs(reply(OWN, { flags: 'SA', ...large }))).toEqual(reply(ALIAS, { flags: 'SA', ...small }))
    const lower = { sourcePort: 40_001, tcpOptions: mssOption(MSS - 1, ...before) }
    expect(redirected(request(ALIAS, lower))).toEqual(request(OWN, lower))
  })

  it.each([
    [OWN, ALIAS],
    [ALIAS, OWN],
    [ALIAS, OTHER_ALIAS],
  ])('one client port to %s and then %s: the later connection is remapped to another port', (first, second) => {
    const send = (to: string, fields = {}) => (to === OWN ? direct : redirected)(request(to, fields))
    expect(send(first)).toEqual(request(OWN))
    const port = clientPortOf(send(second))
    expect(port).not.toBe(40_000)
    expect(send(first, { flags: 'A' })).toEqual(request(OWN, { flags: 'A' }))
    expect(departs(reply(OWN))).toEqual(reply(first))
    expect(departs(reply(OWN, { destinationPort: port }))).toEqual(reply(second))
    // The later one keeps its port when the earlier one has ended.
    send(first, { flags: 'R' })
    expect(send(second, { flags: 'A' })).toEqual(request(OWN, { flags: 'A', sourcePort: port }))

    const scope = new SocketScope([ALIAS, OTHER_ALIAS].map(number), [80], new Map([[number(OWN), 7]]), delivery.table)
    const list = new SocketList(scope, 0)
    list.add(number(CLIENT), port, number(OWN), 80, TCP_ESTABLISHED)
    const { vip, ports } = list.finish()
    expect([vip[0], ports[0]! >>> 16]).toEqual([second === OWN ? 7 : number(second), 40_000])
  })

  it('the port of a closed connection can be reused', () => {
    redirected(request(ALIAS))
    redirected(request(ALIAS, { flags: 'FA' }))
    departs(reply(OWN, { flags: 'FA' }))
    expect(direct(request(OWN))).toEqual(request(OWN))
    expect(departs(reply(OWN, { flags: 'SA' }))).toEqual(reply(OWN, { flags: 'SA' }))
  })

  it('translates fragments in both directions', () => {
    const pieces = (whole: Uint8Array, source: string, destination: string) => {
      const payload = whole.subarray(family === 4 ? 20 : 40)
      const fields = { source, destination, protocol: 17, dontFragment: false }
      return [
        ipPacket({ ...fields, moreFragments: true }, payload.subarray(0, 32)),
        ipPacket({ ...fields, fragmentOffset: 32 }, payload.subarray(32)),
      ]
    }
    expect(pieces(datagram(ALIAS), CLIENT, ALIAS).map(redirected)).toEqual(pieces(datagram(OWN), CLIENT, OWN))
    expect(pieces(answer(OWN), OWN, CLIENT).map(departs)).toEqual(pieces(answer(ALIAS), ALIAS, CLIENT))
    // The same identification in a direct flow's datagram.
    const other = pieces(answer(OWN, { destinationPort: 40_001 }), OWN, CLIENT)
    expect(other.map(departs)).toEqual(other)
  })

  it('translates ICMP errors in both directions, with the quoted port', () => {
    // A quoted checksum is not updated; 0 keeps it out of the comparison.
    const none = { checksum: 0 }
    direct(datagram(OWN))
    const port = clientPortOf(redirected(datagram(ALIAS)))
    const tooBig = (to: string, destinationPort: number) =>
      icmpError({ source: '10.9.0.1', destination: to }, 3, 4, answer(to, { destinationPort, ...none }))
    expect(redirected(tooBig(ALIAS, 40_000))).toEqual(tooBig(OWN, port))
    const refusal = (source: string, sourcePort: number) =>
      icmpError({ source, destination: CLIENT }, 3, 3, datagram(source, { sourcePort, ...none }))
    expect(departs(refusal(OWN, port))).toEqual(refusal(ALIAS, 40_000))
  })

  it('the next daemon reuses the table', () => {
    redirected(request(ALIAS))
    delivery.close()
    delivery = open()
    expect(departs(reply(OWN))).toEqual(reply(ALIAS))
  })

  it('a SYN flood of four times the table size evicts no open connection', () => {
    redirected(request(ALIAS))
    departs(reply(OWN))
    for (let port = 1; port <= 32_768; port++) {
      if (redirected(request(ALIAS, { source: '10.9.0.10', sourcePort: port })) === undefined)
        expect.fail(`dropped ${port}`)
    }
    expect(departs(reply(OWN))).toEqual(reply(ALIAS))
  })
})
