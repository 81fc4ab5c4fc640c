/** Faults from socket scans and probes, one scan a second. */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { describe, expect, it } from 'vitest'
import { probeByLoopback } from '../../../../../node/host/linux/probes.ts'
import type { ProbeResult } from '../../../../../node/host/probes.ts'
import { Listeners } from '../../../../../system/sockets/listeners.ts'
import type { Translations } from '../../../../../system/sockets/translations.ts'
import { isAliasAddress } from '../../../../../system/ip/alias-address.ts'
import type { NatTarget } from '../../../../../node/host/firewall/rules.ts'
import {
  ListenerStates,
  PROBES_MAX,
  TRACKED_MAX,
  type ListenerScan,
} from '../../../../../node/features/health/checks/listener-states.ts'
import { probeAll } from '../../../../../node/features/health/checks/port-probe.ts'
import type { OwnService } from '../../../../../node/state/services/service.ts'
import { eventually } from '../../../../patience.ts'

const [P1, P2, P6] = ['10.1.0.101', '10.1.0.102', '2001:db8::101'] as const
const WEB = { protocol: 'tcp', port: 80 } as const
const DNS = { protocol: 'udp', port: 53 } as const

class Host {
  readonly states = new ListenerStates()
  services: readonly OwnService[] = [WEB]
  accepted: readonly string[] = [P1, P2]
  /** Addresses with a socket for each service. */
  sockets: readonly string[] = [P1, P2]
  /** Result of a probe from outside; a host without containers refuses. */
  found: (address: string) => ProbeResult = () => 'closed'
  loopback: ProbeResult = 'closed'
  translations: Translations = 'any'
  missedTargets: readonly (NatTarget | 'unknown')[] = []
  /** Addresses with a socket on port 8080. */
  targetSockets: readonly string[] = []
  checked: readonly string[] = []
  /** Address that alias addresses are translated to. */
  own: string | undefined
  handshakesPerScan = 0
  handshakes = 0
  probeCount = 0
  nowMs = 0

  /** Scans some times. @returns the faults: `tcp/80 10.1.0.102`, or `tcp/80` */
  async look(times = 1): Promise<string[]> {
    for (let i = 0; i < times; i++, this.nowMs += 1_000) {
      const listeners = new Listeners()
      for (const { protocol, port } of this.services)
        for (const address of this.sockets) listeners.add(protocol, port, address, 4)
      for (const address of this.targetSockets) listeners.add('tcp', 8080, address, 4)
      const { services, accepted, own } = this
      this.handshakes += this.handshakesPerScan
      const scan: ListenerScan = {
        services,
        addressesOf: () => accepted,
        listeners,
        isChecked: (_, address) => this.checked.includes(address),
        destinationsOf: (_, address) => (own !== undefined && isAliasAddress(address) ? [own, address] : [address]),
        completedHandshakes: () => this.handshakes,
      }
      const targets = this.states.scan(scan, this.nowMs)
      const results = await probeAll(targets, {
        outside: {
          portProbe: ({ address }) => {
            this.probeCount++
            return Promise.resolve(this.found(address))
          },
        },
        loopback: () => Promise.resolve(this.loopback),
        translations: () => Promise.resolve(this.translations),
        missedTargets: () => Promise.resolve(this.missedTargets),
        listeners,
      })
      for (const [index, target] of targets.entries()) this.states.probed(target, results[index], this.nowMs)
    }
    return this.states.faults().map(({ service, address }) => [service, address].filter(Boolean).join(' '))
  }
}

describe('a service', () => {
  it('with a listener on every address is not probed', async () => {
    const host = new Host()
    expect(await host.look(10)).toEqual([])
    expect(host.probeCount).toBe(0)
  })

  it('with an unserved address gets a fault at the first scan, which clears two scans after the fix', async () => {
    const host = new Host()
    host.sockets = [P1]
    expect(await host.look()).toEqual([`tcp/80 ${P2}`])
    host.sockets = [P1, P2]
    expect(await host.look()).toEqual([`tcp/80 ${P2}`])
    expect(await host.look()).toEqual([])
  })

  it('that listens only on its node IP gets a fault for redirected connections', async () => {
    const host = new Host()
    host.accepted = ['10.1.0.1', '250.2.0.1', 'a001:db8::2']
    host.sockets = ['10.1.0.1']
    expect(await host.look(4)).toEqual(['tcp/80 250.2.0.1', 'tcp/80 a001:db8::2'])
    expect(new Set(host.states.faults().map(({ why }) => why))).toEqual(
      new Set(['the server refuses connections that other nodes redirect to it']),
    )
  })

  it('probes a newly added address immediately', async () => {
    const host = new Host()
    host.accepted = [P1]
    host.sockets = [P1]
    await host.look(3)
    host.accepted = [P1, P2]
    expect(await host.look()).toEqual([`tcp/80 ${P2}`])
    host.accepted = [P1]
    expect(await host.look()).toEqual([])
  })

  it('stays in service if its server restarts within two seconds, but not if the server stays down', async () => {
    const host = new Host()
    host.services = [DNS]
    await host.look(5)
    for (let restart = 0; restart < 5; restart++) {
      host.sockets = []
      expect(await host.look(2)).toEqual([])
      host.sockets = [P1, P2]
      expect(await host.look()).toEqual([])
    }
    host.sockets = []
    expect(await host.look(3)).toEqual(['udp/53'])
    host.sockets = [P1, P2]
    expect(await host.look(2)).toEqual([])
  })

  it('gets no fault where a health check applies, and gets one as soon as the check is removed', async () => {
    const host = new Host()
    host.sockets = []
    host.checked = [P1, P2]
    expect(await host.look(5)).toEqual([])
    host.checked = [P1]
    expect(await host.look()).toEqual([`tcp/80 ${P2}`])
  })
})

describe('without a listening socket', () => {
  it.each<[string, string, ProbeResult, ProbeResult, Translations, boolean]>([
    ['a container answers', P1, 'open', 'closed', 'by-interface', true],
    ['the probe is refused', P1, 'closed', 'closed', 'any', false],
    ['a DNAT rule for eth0 may bypass the refusal', P1, 'closed', 'closed', 'by-interface', true],
    ['no probe is answered', P1, undefined, undefined, 'none', true],
    ['only loopback answers, with a refusal', P1, undefined, 'closed', 'none', false],
    ['a DNAT rule may bypass the refusal on loopback', P1, undefined, 'closed', 'any', true],
    ['IPv6 is refused on loopback, and there is DNAT', P6, undefined, 'closed', 'any', true],
    ['IPv6 is refused on loopback', P6, undefined, 'closed', 'none', false],
    ['IPv6 gets no answer', P6, undefined, undefined, 'none', true],
  ])('%s', async (_name, address, found, loopback, translations, isServed) => {
    const host = new Host()
    Object.assign(host, { accepted: [address], sockets: [], found: () => found, loopback, translations })
    expect(await host.look(5)).toEqual(isServed ? [] : ['tcp/80'])
  })

  it('a probe timeout ends a TCP fault', async () => {
    const host = new Host()
    host.sockets = []
    expect(await host.look(5)).toEqual(['tcp/80'])
    host.found = () => undefined
    expect(await host.look(4)).toEqual([])
  })

  it('a UDP refusal survives rate-limited answers, but expires', async () => {
    const host = new Host()
    Object.assign(host, { services: [DNS], sockets: [] })
    await host.look(5)
    host.found = () => undefined
    expect(await host.look(10)).toEqual(['udp/53'])
    expect(await host.look(10)).toEqual([])
  })

  it('completed handshakes overrule refused probes, also after the traffic stops', async () => {
    const host = new Host()
    Object.assign(host, { sockets: [], handshakesPerScan: 1 })
    expect(await host.look(4)).toEqual([])
    host.handshakesPerScan = 0
    expect(await host.look(100)).toEqual([])
  })

  it('the last handshakes of a stopped server overrule nothing, even if reported late', async () => {
    const host = new Host()
    await host.look(3)
    host.sockets = []
    await host.look(2)
    host.handshakes += 50
    expect(await host.look(5)).toEqual(['tcp/80'])
  })

  it('handshakes at one address do not overrule refusals at another', async () => {
    const host = new Host()
    Object.assign(host, { sockets: [P1], handshakesPerScan: 1 })
    expect(await host.look(10)).toEqual([`tcp/80 ${P2}`])
  })

  it('DNAT rules do not matter once the server has been seen', async () => {
    const host = new Host()
    host.translations = 'by-interface'
    await host.look()
    host.sockets = []
    expect(await host.look(3)).toEqual(['tcp/80'])
  })

  it('a container that stops or starts is detected within seconds', async () => {
    const host = new Host()
    Object.assign(host, { sockets: [], found: () => 'open' })
    expect(await host.look(5)).toEqual([])
    host.found = () => 'closed'
    expect(await host.look(6)).toEqual(['tcp/80'])
    host.found = () => 'open'
    expect(await host.look(5)).toEqual([])
  })

  it('ports with too many addresses in total are judged by a sample', { tags: 'long' }, async () => {
    const host = new Host()
    const accepted = Array.from({ length: 250 }, (_, i) => `10.2.0.${i + 1}`)
    const services = Array.from({ length: 16 }, (_, i) => ({ ...WEB, port: 1_000 + i }))
    Object.assign(host, { accepted, services, sockets: [] })
    expect(await host.look(TRACKED_MAX / PROBES_MAX)).toEqual(services.map(({ port }) => `tcp/${port}`))
    host.sockets = [accepted.at(-1)!]
    expect(await host.look()).not.toContain('tcp/1000')
  })

  it('a thousand addresses are probed round-robin', async () => {
    const host = new Host()
    const accepted = Array.from({ length: 1_000 }, (_, i) => `10.2.${i >> 8}.${i & 255}`)
    Object.assign(host, { accepted, sockets: [accepted[0]!] })
    await host.look()
    expect(host.probeCount).toBe(PROBES_MAX)
    expect(await host.look(Math.ceil(1_000 / PROBES_MAX))).toHaveLength(999)
  })
})

describe('with a DNAT rule that the probe misses', () => {
  const [CONTAINER, OWN, OWN6] = ['172.17.0.2', '10.1.0.1', '2001:db8::1']
  const to = (address: string) => [{ address, port: 8080 }]

  describe.each(['any', 'by-interface'] as const)('DNAT: %s', (translations) => {
    it.each<[string, Partial<Host>, boolean]>([
      ['REDIRECT to a socket', { missedTargets: to('local'), targetSockets: [OWN] }, true],
      ['REDIRECT to no socket', { missedTargets: to('local') }, false],
      ['REDIRECT to a socket on loopback', { missedTargets: to('local'), targetSockets: ['127.0.0.1'] }, false],
      ['IPv6 REDIRECT to a socket', { accepted: [P6], missedTargets: to('local'), targetSockets: [OWN6] }, true],
      ['IPv6 REDIRECT to an IPv4 socket', { accepted: [P6], missedTargets: to('local'), targetSockets: [OWN] }, false],
      ['IPv6 DNAT to a socket', { accepted: [P6], missedTargets: to(OWN6), targetSockets: [OWN6] }, true],
      ['IPv6 DNAT to a closed port', { accepted: [P6], missedTargets: to(OWN6) }, false],
      ['DNAT to a container', { missedTargets: to(CONTAINER), found: (at) => (at === P1 ? 'closed' : 'open') }, true],
      ['DNAT to a closed port', { missedTargets: to(CONTAINER) }, false],
      ['DNAT to an unknown target', { missedTargets: ['unknown', ...to('local')] }, true],
    ])('%s', async (_name, setup, isServed) => {
      const host = Object.assign(new Host(), { accepted: [P1], sockets: [], translations }, setup)
      expect(await host.look(5)).toEqual(isServed ? [] : ['tcp/80'])
    })
  })

  it('a server that stops or starts at the target is detected within seconds', async () => {
    const host = Object.assign(new Host(), { sockets: [], missedTargets: to('local'), targetSockets: [OWN] })
    expect(await host.look(5)).toEqual([])
    host.targetSockets = []
    expect(await host.look(6)).toEqual(['tcp/80'])
    host.targetSockets = [OWN]
    expect(await host.look(5)).toEqual([])
  })

  it('a server at the target does not hide that the server on the service port has stopped', async () => {
    const host = Object.assign(new Host(), { missedTargets: to('local'), targetSockets: [OWN] })
    expect(host.states.hadSocket(WEB)).toBe(false)
    await host.look()
    expect([WEB, DNS].map((service) => host.states.hadSocket(service))).toEqual([true, false])
    host.sockets = []
    expect(await host.look(3)).toEqual(['tcp/80'])
  })
})

describe('with transparent delivery', () => {
  const [OWN, ...ALIASES] = ['10.1.0.1', '250.2.0.1', '250.3.0.1'] as const
  it.each<[string, string[], string[], string[], number]>([
    ['a socket on the node IP serves the alias addresses', [OWN], [], [], 0],
    ['a container on the node IP serves them too, with one probe', [], [OWN], [], 1],
    ['sockets on the alias addresses serve only those addresses', ALIASES, [], [`tcp/80 ${OWN}`], 1],
    ['a container on the alias addresses serves them', [], ALIASES, [`tcp/80 ${OWN}`], 3],
    ['a missing server is a fault', [], [], ['tcp/80'], 3],
  ])('%s', async (_name, sockets, containers, faults, probes) => {
    const host = new Host()
    Object.assign(host, { own: OWN, accepted: [OWN, ...ALIASES], sockets })
    host.found = (address) => (containers.includes(address) ? 'open' : 'closed')
    expect(await host.look()).toEqual(faults)
    expect(host.probeCount).toBe(probes)
  })
})

it('a UDP probe on loopback reports a closed port only after ICMP port unreachable', async () => {
  const server = createSocket('udp4').bind(0, '127.0.0.1')
  await once(server, 'listening')
  const endpoint = { protocol: 'udp', address: '127.0.0.1', port: server.address().port } as const
  expect(await probeByLoopback(endpoint)).toBeUndefined()
  await once(server.close(), 'close')
  await eventually(
    'a refusal',
    () => probeByLoopback(endpoint),
    (result) => result === 'closed',
  )
})

it.each([
  { name: 'a wildcard listener', address: undefined, accepted: [P1], isCovered: true },
  { name: 'a listener on one address', address: P1, accepted: [P1, P2], isCovered: false },
  { name: 'an IPv6 VIP', address: undefined, accepted: [P1, P6], isCovered: false },
])('IPv4 listeners cover a service with $name: $isCovered', ({ address, accepted, isCovered }) => {
  const listeners = new Listeners()
  listeners.add('tcp', 80, address, 4)
  const scan = { services: [WEB, DNS], addressesOf: () => accepted }
  const states = new ListenerStates()
  expect(states.isCoveredByIpv4(scan, listeners, 'tcp'), 'before the first scan').toBe(false)
  states.scan(
    { ...scan, listeners, isChecked: () => false, destinationsOf: (_, to) => [to], completedHandshakes: () => 0 },
    0,
  )
  expect(states.isCoveredByIpv4(scan, listeners, 'tcp')).toBe(isCovered)
})
