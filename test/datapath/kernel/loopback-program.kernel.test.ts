/** Packet-level tests of `dpr_loopback`. */
import { execFileSync } from 'node:child_process'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { removeDeliveryFilters } from '../../../datapath/delivery/filters.ts'
import { LOCAL_PLACES_ALL, LOCAL_PORT_SHIFT } from '../../../datapath/delivery/layout.generated.ts'
import { LocalRouteMap } from '../../../datapath/delivery/local-routes.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { B, P1, P2, vip } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { ipv6Of, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { formatIpv6 } from '../../../system/ip/ip-text.ts'

const [OWN, ALIAS, ALIAS_OF_B] = ['10.1.0.1', '250.1.0.1', '250.1.0.2']
const LOOPBACK = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: OWN }
const NIC = { ifindex: 100, mac: '02:02:02:02:02:02' }
const TC_ACT_REDIRECT = 7
const RST_ACK = 0x14
const EPHEMERAL_PORT_MIN = 32_768

function run(program: number, packet: Uint8Array) {
  const { verdict, frame } = runBpfProgram(program, frameOf(packet).fill(0, 0, 12))
  return { isRedirected: verdict === TC_ACT_REDIRECT, packet: new Uint8Array(frame.subarray(14)) }
}

const request = (source: string, destination: string, sourcePort: number, flags = 'S') =>
  tcpPacket({ source, destination, sourcePort, flags })
const reply = (source: string, destination: string, destinationPort: number) =>
  tcpPacket({ source, destination, sourcePort: 80, destinationPort, flags: 'SA' })

describe('local clients', { tags: 'long' }, () => {
  let delivery: Delivery
  let h: KernelHarness
  const onLoopback = (packet: Uint8Array) => run(h.programs.fd('dpr_loopback')!, packet)

  beforeAll(() => {
    enterOwnNetworkNamespace()
    execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
    execFileSync('ip', `link add nic index ${NIC.ifindex} address ${NIC.mac} type veth`.split(' '))
    delivery = new Delivery([LOOPBACK.ifindex], 0)
    h = new KernelHarness({}, 1_024, { deliveryMaps: delivery.maps })
  }, 60_000)
  afterAll(() => {
    useFamily(4)
    h.close()
    removeDeliveryFilters(LOOPBACK)
    delivery.close()
  })

  describe.each([4, 6] as const)('IPv%i', (family) => {
    const text = (address: string): string => (family === 4 ? address : formatIpv6(ipv6Of(address)))

    function configure(mode: 'floating-VIP' | 'node-IP'): void {
      useFamily(family)
      const gate = { failsClosed: false, targetPort: undefined }
      const [slot = 0] = delivery.slots.assign([{ protocol: 'tcp', port: 80, gate }])
      delivery.setOwnAddresses([text(OWN)], mode === 'node-IP')
      delivery.attach({ device: 'dpr0', interfaces: [LOOPBACK], vips: [text(ALIAS_OF_B)], clamps: [] })
      delivery.beginTranslating()
      const common = { role: 'other', flowMisses: { do: 'local' } } as const
      const aliases = [
        { ...vip(ALIAS), ...common, isRouted: true, own: vip(OWN) } as const,
        { ...vip(ALIAS_OF_B), ...common, entryNode: B },
      ]
      const addresses = mode === 'node-IP' ? aliases : [P1, P2].map((address) => ({ ...vip(address), ...common }))
      h.change({ addresses, services: [{ protocol: 6, port: 80, table: 0, slot }] })
      const route = { nodeIp: text(OWN), linkIp: text(OWN), mtu: 1_500, toOwner: { ifindex: 2 } }
      const routes = [P1, P2, OWN].map((address) => ({ ...route, address: text(address) }))
      new LocalRouteMap(h.programs.localRoutes!).replace(routes, LOCAL_PLACES_ALL)
    }

    it('a connection that is redirected back leaves its port to a direct one', () => {
      configure('node-IP')
      const { packet } = run(delivery.program('dpr_from_tun'), request(OWN, ALIAS_OF_B, 40_000))
      const port = Buffer.from(packet).readUInt16BE(family === 4 ? 20 : 40)
      for (const direct of [request(OWN, OWN, 40_000), reply(OWN, OWN, 40_000)])
        expect(onLoopback(direct)).toEqual({ isRedirected: false, packet: direct })
      expect(port).toBeLessThan(EPHEMERAL_PORT_MIN)
      // The new port may be that of another service.
      h.change({ services: [...h.snapshot.services, { protocol: 6, port, table: 0 }] })
      expect(onLoopback(reply(OWN, OWN, port)).isRedirected).toBe(true)
      expect(run(delivery.program('dpr_depart'), reply(OWN, OWN, port)).packet).toEqual(reply(ALIAS_OF_B, OWN, 40_000))
    })

    it('a program leaves the ephemeral ports of a service with a gate to masqueraded containers', () => {
      configure('floating-VIP')
      const port = 41_000 - LOCAL_PORT_SHIFT
      for (const flags of ['S', 'S', 'A'])
        expect(onLoopback(request(P1, P1, 41_000, flags)).packet).toEqual(request(OWN, P1, port, flags))
      expect(onLoopback(reply(P1, OWN, port)).packet).toEqual(reply(P1, P1, 41_000))
      expect(onLoopback(request(P1, P1, 900)).packet).toEqual(request(OWN, P1, 900))
    })

    it("a UDP reply from the node IP gets the address of the client's latest request", () => {
      configure('floating-VIP')
      h.change({ services: [{ protocol: 17, port: 53, table: 0 }] })
      const answer = (at: string) => udpPacket({ source: at, destination: at, sourcePort: 53, destinationPort: 43_000 })
      for (const address of [OWN, P1, P2, P1, OWN, P1]) {
        onLoopback(udpPacket({ source: address, destination: address, sourcePort: 43_000, destinationPort: 53 }))
        expect(onLoopback(answer(OWN)), address).toEqual({ isRedirected: address !== OWN, packet: answer(address) })
      }
    })

    it.each(['floating-VIP', 'node-IP'] as const)("%s mode leaves the node IP's other ports unchanged", (mode) => {
      configure(mode)
      const ends = { source: OWN, destination: OWN, sourcePort: 44_000, destinationPort: 5_000 }
      for (const packet of [tcpPacket(ends), udpPacket(ends)])
        expect(onLoopback(packet)).toEqual({ isRedirected: false, packet })
    })

    it('a new service applies at once to a flow that was no service', () => {
      configure('node-IP')
      const syn = tcpPacket({ source: OWN, destination: OWN, sourcePort: 46_000, destinationPort: 81 })
      const gate = { failsClosed: true, targetPort: undefined }
      const [slot = 0] = delivery.slots.assign([{ protocol: 'tcp', port: 81, gate }])
      expect(onLoopback(syn).packet).toEqual(syn)
      h.change({ services: [{ protocol: 6, port: 81, table: 0, slot }] })
      expect(onLoopback(syn).packet[family === 4 ? 33 : 53]).toBe(RST_ACK)
    })

    it("a client's segments leave space for a later tunnel", () => {
      configure('floating-VIP')
      onLoopback(tcpPacket({ source: P2, destination: P2, sourcePort: 45_000, destinationPort: 22 }))
      const ends = { source: P2, destination: OWN, sourcePort: 22, destinationPort: 45_000 }
      const synAck = tcpPacket({ ...ends, flags: 'SA', tcpOptions: Uint8Array.of(2, 4, 0x05, 0xb4) })
      const { frame } = runBpfProgram(h.programs.fd('dpr_tc')!, frameOf(synAck).fill(2, 0, 6), 0, NIC.ifindex)
      expect(frame.readUInt16BE(frame.length - 2)).toBe(family === 4 ? 1_352 : 1_332)
    })

    it('a UDP flow whose two ports are taken displaces an idle flow', async () => {
      configure('floating-VIP')
      const leaves = (source: string, sourcePort: number) =>
        onLoopback(udpPacket({ source, destination: P2, sourcePort })).isRedirected
      expect([leaves(P2, 42_000), leaves(P2, 42_000 - LOCAL_PORT_SHIFT)]).toEqual([true, true])
      await expect.poll(() => leaves(OWN, 42_000), { timeout: 4_000 }).toBe(true)
    })
  })
})
