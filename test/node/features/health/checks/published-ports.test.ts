import { expect, test } from 'vitest'
import type { Fault } from '../../../../../node/features/health/checks/faults.ts'
import { ListenerWatch } from '../../../../../node/features/health/checks/listener-watch.ts'
import type { CheckResult, CheckSpec } from '../../../../../node/host/checks/check-basics.ts'
import type { ContainerProbes, ServerProbes } from '../../../../../node/host/probes.ts'
import { Listeners, type Protocol } from '../../../../../system/sockets/listeners.ts'

const [V4, V6] = ['192.0.2.1', '2001:db8::1']
const ADDRESSES = [V4, V6]
const HEALTHY = {
  hasContainers: true,
  hasRule: true,
  inode: 1,
  address: '172.18.0.2',
  listens: true,
  sockets: 'visible' as 'visible' | 'hidden' | 'unreadable',
  ipv6: 'proxy' as 'proxy' | 'hidden proxy' | 'other program',
  refusalEveryMs: 0,
  /** The number of further probes that get no response. */
  unanswered: 0,
}

/** A host that publishes a container's port 8053 as port 53. */
function hostWith(protocol: Protocol, changed: Partial<typeof HEALTHY> = {}) {
  const host = { ...HEALTHY, ...changed, searches: 0, probes: 0, releases: 0, nowMs: 0, faults: [] as readonly Fault[] }
  let refusedMs = -Infinity
  const isOpen = (address: string): boolean => host.listens && address === host.address
  const containers: ContainerProbes = {
    mayExist: () => host.hasContainers,
    locator: () => async (endpoint) => {
      host.searches++
      const isProxied = endpoint.address === V6
      const isFound = isProxied ? host.ipv6 === 'proxy' : host.hasRule
      return isFound ? { protocol, address: host.address, port: 8053, namespaces: [1], isProxied } : undefined
    },
    hasSocket: ({ address }) =>
      host.sockets === 'unreadable' ? undefined : host.sockets === 'visible' && isOpen(address),
    async probe({ address }) {
      host.probes++
      if (host.unanswered-- > 0) return undefined
      if (isOpen(address)) return protocol === 'tcp' ? 'open' : undefined
      if (host.nowMs - refusedMs < host.refusalEveryMs) return undefined
      refusedMs = host.nowMs
      return 'closed'
    },
    releaseSessions: async () => void host.releases++,
    forwardsTo: async () => host.ipv6 !== 'other program',
  }
  const read = async (): Promise<Listeners> => {
    const listeners = new Listeners()
    if (host.inode !== 0) listeners.add(protocol, 53, undefined, 'both', host.inode)
    return listeners
  }
  const closed = async () => 'closed'
  const watch = new ListenerWatch({
    probes: { containers, portProbe: closed, loopback: closed } as unknown as ServerProbes,
    table: { read, close: () => undefined },
    nowMs: () => host.nowMs,
    report: (faults) => (host.faults = faults),
    failed: (error) => expect.unreachable(String(error)),
  })
  const what = {
    services: [{ name: 'app', protocol, port: 53 }],
    addressesOf: () => ADDRESSES,
    destinationsOf: (_: unknown, address: string) => [address],
    // docker-proxy keeps completing handshakes.
    completedHandshakes: () => host.nowMs,
    isChecked: () => false,
  }
  /** @returns the successive states: `none`, `all`, or the address with a fault */
  const run = async (seconds: number): Promise<string[]> => {
    const states: string[] = []
    for (let i = 0; i < seconds; i++) {
      watch.scan(what, (host.nowMs += 1_000))
      await watch.scanned()
      const state = host.faults.map(({ address }) => address ?? 'all').join() || 'none'
      if (state !== states.at(-1)) states.push(state)
    }
    return states
  }
  return { host, run, watch, published: watch.published }
}

test.each([
  ['tcp', {}, 'all'],
  ['tcp', { sockets: 'unreadable' }, 'all'],
  ['tcp', { ipv6: 'other program' }, V4],
  ['udp', { refusalEveryMs: 40_000 }, 'all'],
  ['udp', { ipv6: 'hidden proxy' }, 'all'],
] as const)('a closed %s port with %j has one steady fault at %s', async (protocol, changed, at) => {
  const { host, run } = hostWith(protocol, changed)
  expect(await run(3)).toEqual(['none'])
  host.listens = false
  expect(await run(3)).toEqual(['none', at])
  expect(await run(200)).toEqual([at])
  host.listens = true
  await run(1)
  expect(host.faults[0]!.why).toContain('in the container')
  expect(await run(1)).toEqual(['none'])
})

test.each([
  ['no containers', { hasContainers: false }, 0, 0],
  ['a healthy container', {}, 2, 0],
  ['a server on the host', { hasRule: false, ipv6: 'other program' }, 12, 0],
  ['a server without a visible socket', { sockets: 'hidden' }, 7, 6],
  ['no eBPF', { sockets: 'unreadable' }, 7, 6],
] as const)('ten minutes with %s cost few searches and datagrams', async (_, changed, searches, probes) => {
  const { host, run } = hostWith('udp', changed)
  expect(await run(600)).toEqual(['none'])
  expect(host).toMatchObject({ searches, probes })
})

test.each(['hidden', 'unreadable'] as const)('a UDP server with %s sockets recovers', async (sockets) => {
  const { host, run } = hostWith('udp', { sockets, listens: false, refusalEveryMs: 10_000 })
  expect(await run(60)).toEqual(['all'])
  host.listens = true
  expect(await run(17)).toEqual(['all', 'none'])
})

test.each([
  ['a re-created container', 'proxy', 2],
  ['a changed rule', 'other program', 1],
  ['a changed rule and proxy', 'proxy', 1],
] as const)('the new address of %s causes no fault', async (_, ipv6, inode) => {
  const { host, run } = hostWith('udp', { ipv6 })
  await run(5)
  Object.assign(host, { address: '172.18.0.3', inode })
  expect(await run(10)).toEqual(['none'])
})

test('a changed rule is followed however long the search has paused', async () => {
  const { host, run } = hostWith('udp', { hasRule: false, ipv6: 'other program' })
  await run(100)
  host.hasRule = true
  await run(300)
  host.address = '172.18.0.3'
  expect(await run(10)).toEqual(['none'])
})

test.each([
  ['a container that is older than the daemon', {}, {}, false],
  ['a restarted container', {}, { inode: 2 }, true],
  ["the host's first container", { hasContainers: false }, { hasContainers: true }, true],
])('whether the UDP sessions of %s leave docker-proxy', async (_, before, after, isReleased) => {
  const { host, run } = hostWith('udp', before)
  await run(20)
  Object.assign(host, after)
  await run(20)
  expect(host.releases > 0).toBe(isReleased)
})

test('the UDP sessions of a container leave docker-proxy after a stop and a recheck', async () => {
  const { host, run, watch } = hostWith('udp')
  await run(3)
  host.inode = 0
  await run(1)
  host.inode = 2
  watch.restart('app')
  await run(20)
  expect(host.releases).toBeGreaterThan(0)
})

test('a rule that is added after the socket is found', async () => {
  const { host, run } = hostWith('tcp', { hasRule: false, listens: false, ipv6: 'other program' })
  await run(1)
  host.hasRule = true
  expect(await run(3)).toEqual(['none', V4])
})

test.each<[CheckSpec['type'], CheckResult, string]>([
  ['tcp', { outcome: 'passed' }, 'refused'],
  ['web', { outcome: 'passed', response: { status: 'closed' } }, 'refused'],
  ['http', { outcome: 'failed', why: 'ECONNRESET' }, 'refused'],
  ['http', { outcome: 'passed' }, 'passed'],
])('at a closed port, a %s check with %j counts as %s', async (type, result, outcome) => {
  const { run, published } = hostWith('tcp', { listens: false })
  const check = published.checking(async () => result)
  // The check ends before the first scan.
  const checked = check({ type } as CheckSpec, V6, 53, new AbortController().signal)
  await run(1)
  expect(await checked).toMatchObject({ outcome })
})

test('only a new scan that finds the server confirms a socket', async () => {
  const { host, run, published } = hostWith('udp')
  const unconfirmedAfterScan = async (listens: boolean): Promise<string[]> => {
    host.listens = listens
    await run(1)
    return [...published.unconfirmed({ has: () => true }, 2_000)]
  }
  expect(await unconfirmedAfterScan(true)).toEqual(['app'])
  expect(await unconfirmedAfterScan(false)).toEqual(['app'])
  expect(await unconfirmedAfterScan(true)).toEqual([])
})

test.each(['tcp', 'udp'] as const)(
  'a closed %s port of a new container is found despite a lost ARP request',
  async (protocol) => {
    const { host, run, watch } = hostWith(protocol)
    await run(3)
    host.inode = 0
    await run(1)
    Object.assign(host, { inode: 2, listens: false, unanswered: 4 })
    watch.restart('app')
    expect(await run(1)).toEqual(['all'])
  },
)

test.each([
  ['a new container', 'tcp', 'hidden', 2, 6],
  ['a new container without a visible UDP socket', 'udp', 'hidden', 2, 6],
  ['a new UDP server on a host without eBPF', 'udp', 'unreadable', 2, 1],
  ['a container that is older than the daemon', 'tcp', 'hidden', 0, 1],
] as const)('only the first scan repeats the unanswered probes of %s', async (_, protocol, sockets, inode, probes) => {
  const { host, run } = hostWith(protocol, { sockets, unanswered: Infinity })
  if (inode !== 0) await run(1)
  Object.assign(host, { inode: inode || 1, probes: 0 })
  expect(await run(1)).toEqual(['none'])
  expect(host.probes).toBe(probes)
  await run(1)
  expect(host.probes).toBe(probes + 1)
})

test('the probes of a new container end when its socket appears', async () => {
  const { host, run } = hostWith('udp')
  await run(1)
  Object.assign(host, { inode: 2, unanswered: Infinity })
  Object.defineProperty(host, 'listens', { get: () => host.probes >= 2 })
  expect(await run(1)).toEqual(['none'])
  expect(host.probes).toBe(2)
})

test('a container that had a socket at its first scan gets no repeated probes later', async () => {
  const { host, run } = hostWith('tcp')
  await run(1)
  host.inode = 2
  await run(1)
  Object.assign(host, { listens: false, unanswered: Infinity })
  await run(1)
  expect(host.probes).toBe(1)
})

test('a restart repeats a search that was too early', async () => {
  const { host, run, watch } = hostWith('tcp', { hasRule: false, listens: false })
  await run(2)
  host.hasRule = true
  watch.restart('app')
  expect(await run(1)).toEqual(['all'])
})

test.each([
  ['a container that does not listen', true, ['app']],
  ['a server on the host', false, []],
])('a deploy repeats the searches that failed during its command, and finds %s', async (_, hasRule, unconfirmed) => {
  const { host, run, published } = hostWith('udp', { hasRule: false, listens: false, ipv6: 'other program' })
  await run(7)
  host.hasRule = hasRule
  expect([...published.unconfirmed(undefined, 8_000)]).toEqual(['app'])
  await run(1)
  expect([...published.unconfirmed(undefined, 8_000)]).toEqual(unconfirmed)
})
