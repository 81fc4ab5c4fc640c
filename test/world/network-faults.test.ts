/** The judge trusts what the topology says about a fault, so these tests compare that with real frames. */
import { expect, it } from 'vitest'
import { NO_DATA, udpFrame } from '../../lab/world/network/frames.ts'
import { STEP_TYPES, type StepKind } from '../../lab/world/plan.ts'
import { simulate, type Site } from '../../lab/world/site.ts'
import { addressesOf, DEFAULT_SITE, type SiteSpec } from '../../lab/world/spec.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'

const PORT = 9

/** Runs a script during a fault of h1 and h2. */
function during<T>(kind: StepKind, spec: Partial<SiteSpec>, script: (site: Site) => Promise<T>): Promise<T> {
  return simulate({ ...DEFAULT_SITE, ...spec }, 1, async (site) => {
    for (const node of site.nodes) node.hold('daemon')
    await site.pass(1)
    void STEP_TYPES[kind].run({ site, node: site.node('h1'), peer: site.node('h2'), durationMs: 60_000 })
    return script(site)
  })
}

/** Whether a datagram to an address of `to` is answered. */
async function echoes(site: Site, from: string, to: string, address: string, viaGateway = false): Promise<boolean> {
  const [sender, receiver] = [site.node(from).stack, site.node(to).stack]
  const remote = parseIpv4(address)
  const send = (stack: typeof sender, frame: Uint8Array) =>
    viaGateway ? stack.sendToGateway(frame) : stack.send(frame)
  let isAnswered = false
  sender.udp.set(PORT, () => void (isAnswered = true))
  receiver.udp.set(PORT, (tuple) => send(receiver, udpFrame(tuple, NO_DATA)))
  send(sender, udpFrame({ local: sender.nicTo(remote).address, localPort: PORT, remote, remotePort: PORT }, NO_DATA))
  await site.pass(100)
  return isAnswered
}

const ROUTED = { mode: 'floating-ip' } as const

it.each<[StepKind, Partial<SiteSpec>, peer: string, cooperates: boolean, hasView: boolean, isConnected: boolean]>([
  ['partition', ROUTED, 'h3', false, true, true],
  ['partition', { ...ROUTED, delivery: 'anchor' }, 'h3', false, true, true],
  ['partition', { hooks: true, nodes: 7 }, 'h7', false, true, true],
  ['split', ROUTED, 'h3', false, true, true],
  ['partial', ROUTED, 'h2', false, true, true],
  ['one-way', ROUTED, 'h2', false, true, true],
  ['blind-partition', ROUTED, 'h3', false, false, true],
  ['carrier-loss', ROUTED, 'h3', false, false, false],
  ['dead-router', ROUTED, 'h3', false, false, false],
  ['dead-router', { hooks: true }, 'h3', true, false, false],
  ['dead-router', { layout: 'two-segments' }, 'h4', false, false, false],
  ['split-switch', { hooks: true }, 'h2', true, false, false],
  ['split-switch', { hooks: true }, 'h3', false, false, false],
  ['split-switch', { hooks: true, nodes: 3 }, 'h2', false, false, false],
])('%s on %j, between h1 and %s', (kind, spec, peer, cooperates, hasView, isConnected) =>
  during(kind, spec, async (site) => {
    const { topology } = site.world
    const [h1, vip] = [site.node('h1'), addressesOf(site.world.spec)[0]!]
    ;(h1.filters.loopback as Set<number>).add(parseIpv4(vip))
    expect([topology.cooperate(peer, 'h1'), topology.hasView(peer, 'h1'), h1.isConnected]).toEqual([
      cooperates,
      hasView,
      isConnected,
    ])
    expect(await echoes(site, peer, 'h1', h1.spec.nodeAddress)).toBe(cooperates)
    expect(await echoes(site, peer, 'h1', vip, true)).toBe(hasView)
  }),
)

it.each<[StepKind, lost: [number, number], isReordered: boolean]>([
  ['packet-loss', [30, 70], false],
  ['jitter', [0, 0], true],
])('%s affects frames at random, and cuts no path', (kind, [least, most], isReordered) =>
  during(kind, { mode: 'node-ip' }, async (site) => {
    const [h1, h2] = [site.node('h1').stack, site.node('h2').stack]
    const [local, remote] = [h1.nics[0]!.address, h2.nics[0]!.address]
    await site.until('ARP is resolved', () => echoes(site, 'h1', 'h2', site.node('h2').spec.nodeAddress))
    const received: number[] = []
    h2.udp.set(PORT, ({ remotePort }) => void received.push(remotePort))
    for (let localPort = 1; localPort <= 1_000; localPort++) {
      h1.send(udpFrame({ local, localPort, remote, remotePort: PORT }, NO_DATA))
      expect(site.world.topology.cooperate('h1', 'h2')).toBe(true)
    }
    await site.pass(31)
    expect(1_000 - received.length).toBeGreaterThanOrEqual(least)
    expect(1_000 - received.length).toBeLessThanOrEqual(most)
    expect(received.some((port, i) => port < (received[i - 1] ?? 0))).toBe(isReordered)
  }),
)

it('a node that reboots during a carrier loss has no carrier until the fault ends', () =>
  during('carrier-loss', {}, async (site) => {
    const h1 = site.node('h1')
    h1.kill('power')()
    expect(h1.stack.hasCarrier).toBe(false)
    await site.pass(60_001)
    expect(h1.stack.hasCarrier).toBe(true)
  }))
