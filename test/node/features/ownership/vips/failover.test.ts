/** The failover state machine of one node, with a scripted member list. test/world/vips.test.ts has whole clusters. */
import { describe, expect, it } from 'vitest'
import { CLAIMS_MAX } from '../../../../../gossip/members/member-record.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { parseIpBlock } from '../../../../../node/base/config/ip.ts'
import { RECHECK_MS } from '../../../../../node/features/ownership/vips/claim-verifier.ts'
import {
  ACTION_STEP_MS,
  type FailoverAction,
  type FailoverInput,
} from '../../../../../node/features/ownership/vips/failover-actions.ts'
import { TURN_MS } from '../../../../../node/features/ownership/vips/claim-attempts.ts'
import { BRIEF_WAIT_MS } from '../../../../../node/features/ownership/takeover-rule.ts'
import type { HolderAnswer } from '../../../../../node/features/reachability/address-watch.ts'
import { Failover } from '../../../../../node/features/ownership/vips/failover.ts'
import { vipView } from '../../../../../node/state/claims.ts'
import { advertise } from '../../../../../node/state/services/advertised.ts'
import { memberOf, TOO_OLD } from '../../../members.ts'
import { servicesFrom } from '../../../state/services/fixtures.ts'
import { textsOf } from '../../../base/conditions.ts'

const [VIP, VIP6, ROUTER, CLIENT] = ['10.1.9.1', '2001:db8:9::1', '10.1.0.254', '10.1.0.200']
const RANGES = ['10.1.8.0/22', '2001:db8:9::/64'].map((text) => parseIpBlock(text)!)
const LINK = { segment: 'lan-a', up: true, gateways: [ROUTER], acquaintances: [] }
const CRASHED = { status: 'dead', deadReason: 'daemon-only' } as const

const vips = (third: number, length: number) => Array.from({ length }, (_, i) => `10.1.${third}.${i + 1}`)
const claims = (addresses: string[]) => addresses.map((address) => ({ address, epoch: 1 }))
const owner = (name: string, homes: string[], rest = {}) => memberOf(name, { homes, announces: claims(homes) }, rest)
const macOf = (name: string) => memberOf(name).record.attachments[0]!.mac

/** Drives a state machine. Candidates take turns in the order of their names, and no flow sync ends by itself. */
class Driver {
  readonly failover: Failover
  /** The MAC that answers ARP for each address. */
  readonly arp = new Map([
    [ROUTER, macOf('r9')],
    ['10.1.0.1', macOf('h1')],
  ])
  readonly input: FailoverInput = {
    members: [],
    vips: [],
    links: [LINK],
    enforced: [],
    canEnforce: true,
    serving: true,
    drained: false,
    isStale: false,
    isHooked: false,
    lastExchangeAgeMs: 0,
    isReached: () => true,
    isProven: () => true,
    hasBackend: () => true,
    hasPathTo: () => true,
    coverageOf: () => 'comparable',
    handshakeMs: () => Infinity,
    hasMasterHook: false,
    watch: { viewOf: () => ({ is: 'silent', sinceMs: 0 }), answerOf: () => 'silent' },
    isPulled: () => false,
    isPulledFromAll: () => false,
  }
  hashes = 0
  readonly #name: string
  readonly #actions: FailoverAction[] = []
  readonly #timeouts = new Map<() => void, number>()
  #nowMs = 0

  #connectedMs = -Infinity

  constructor(name: string, ...members: Member[]) {
    this.#name = name
    this.failover = new Failover({
      self: `id-${name}`,
      rendezvous: (_, id) => (this.hashes++, 9 - Number(id.at(-1))),
      leases: { leftMs: () => 0, wasAnnounced: () => false },
      links: {
        ask: () =>
          (this.#connectedMs = [ROUTER, CLIENT, '10.1.0.1'].some((one) => this.arp.has(one)) ? this.#nowMs : -Infinity),
        connectedMs: () => this.#connectedMs,
        isHostSilent: () => false,
      },
      silentMs: 1_000,
      fastFailover: undefined,
    })
    for (const { record } of members)
      for (const { address } of record.announces) this.arp.set(address, macOf(record.name))
    this.update(memberOf(name), ...members)
  }

  /** Adds or replaces members. All of them accept all VIPs. */
  update(...changed: Member[]): void {
    const members = [...new Map([...this.input.members, ...changed].map((one) => [one.record.id, one])).values()]
    const accepts = members.flatMap(({ record }) => record.homes)
    this.input.members = members.map((one) => ({
      ...one,
      self: one.record.name === this.#name,
      record: { ...one.record, accepts },
    }))
    this.input.vips = vipView(this.input.members, RANGES, new Set()).addresses
  }

  /** @returns the time until the condition held, or Infinity */
  run(ms: number, until = () => false): number {
    for (let passedMs = 0; passedMs < ms; passedMs += ACTION_STEP_MS) {
      this.#nowMs += ACTION_STEP_MS
      for (const [expire, atMs] of this.#timeouts) if (atMs <= this.#nowMs && this.#timeouts.delete(expire)) expire()
      for (const action of this.failover.evaluate({ ...this.input }, this.#nowMs)) this.#answer(action)
      if (until()) return passedMs
    }
    return Infinity
  }

  untilOwner(address = VIP): number {
    return this.run(10_000, () => this.failover.announced.has(address))
  }

  did<Kind extends FailoverAction['do']>(kind: Kind) {
    return this.#actions.filter((action): action is Extract<FailoverAction, { do: Kind }> => action.do === kind)
  }

  events(type: string): string[] {
    return this.did('tell').flatMap(({ event }) => (event.type === type ? event.why : []))
  }

  #answer(action: FailoverAction): void {
    const { failover } = this
    this.#actions.push(action)
    if (action.do === 'hook') failover.hookDone(action.address, action.epoch, true, this.#nowMs)
    if (action.do !== 'probe' && action.do !== 'question') return
    const mac = this.arp.get(action.do === 'probe' ? action.address : action.target)
    const outcome = mac === undefined ? ({ is: 'silent' } as const) : ({ is: 'answers', mac } as const)
    const report = () =>
      action.do === 'probe'
        ? failover.probed(action.address, outcome, this.#nowMs)
        : failover.claimProbed(action, outcome, this.#nowMs)
    this.#timeouts.set(report, this.#nowMs + (mac === undefined ? action.waitMs : 0))
  }
}

/** Returns h2 or h3 of a settled cluster in which h1 owns a VIP. */
function candidate(name: string, vip = VIP): Driver {
  const node = new Driver(name, owner('h1', [vip]), memberOf('h2'), memberOf('h3'))
  node.run(5_000)
  return node
}

describe.each([VIP, VIP6])('the VIP %s of a crashed daemon', (vip) => {
  it.each([
    ['h2', 0],
    ['h3', TURN_MS],
  ])('is claimed by %s in its turn, with a reason', (name, turnMs) => {
    const node = candidate(name, vip)
    node.update(owner('h1', [vip], CRASHED))
    node.arp.delete(vip)
    expect(node.untilOwner(vip)).toSatisfy((ms: number) => ms >= turnMs && ms < turnMs + 500)
    expect(node.failover.ownClaim(vip)).toMatchObject({ epoch: 2, reason: 'took-over', previous: { why: 'dead' } })
    expect(node.events('claimed')).toEqual(['failover from h1, which stopped answering gossip'])
  })

  it('is synced while its kernel answers, and then goes to the first candidate, even if the sync is slow', () => {
    for (let answersMs = 2_000; answersMs <= 3_000; answersMs += 100) {
      const [first, second] = [candidate('h2', vip), candidate('h3', vip)]
      for (const node of [first, second]) {
        node.update(owner('h1', [vip], CRASHED))
        node.run(answersMs)
        expect([node.failover.claims, node.events('not-claimed')]).toEqual([[], []])
        node.arp.delete(vip)
      }
      expect(first.did('pull')).toHaveLength(1)
      expect(first.untilOwner(vip)).toBeLessThan(500)
      expect(second.untilOwner(vip)).toBeGreaterThan(500)
    }
  })

  it.each([300, 500, 700])('is left to the first candidate if its kernel answers for only %i ms', (answersMs) => {
    const second = candidate('h3', vip)
    second.update(owner('h1', [vip], CRASHED))
    second.run(answersMs)
    second.arp.delete(vip)
    expect(second.untilOwner(vip)).toSatisfy((ms: number) => ms > 0.7 * TURN_MS && ms <= TURN_MS)
  })

  it('is left to a first candidate that answers late in its turn, before its claim arrives', () => {
    const second = candidate('h3', vip)
    second.update(owner('h1', [vip], CRASHED))
    second.arp.delete(vip)
    second.run(0.85 * TURN_MS)
    second.arp.set(vip, macOf('h2'))
    expect(second.untilOwner(vip)).toBe(Infinity)
  })

  it.each([
    ['does not wait for a suspect candidate', [memberOf('h4'), memberOf('h5')], 0],
    ['is claimed by a minority only after a brief wait', [], BRIEF_WAIT_MS],
  ])('%s', (_, others, waitMs) => {
    const second = candidate('h3', vip)
    second.update(...others)
    second.update(owner('h1', [vip], CRASHED), memberOf('h2', {}, { status: 'suspect' }))
    second.arp.delete(vip)
    expect(second.untilOwner(vip)).toSatisfy((ms: number) => ms >= waitMs && ms < waitMs + 500)
  })

  it('is not claimed while its owner keeps answering', () => {
    const node = candidate('h2', vip)
    node.update(owner('h1', [vip], CRASHED))
    expect([node.untilOwner(vip), node.events('not-claimed')]).toEqual([Infinity, ['h1 answers ARP for the VIP']])
  })
})

describe('a claim without ARP replies', () => {
  // The candidates verify the claim on independent schedules, but learn of a death together.
  it.each([
    ['stays alive', {}, TURN_MS + RECHECK_MS - 1_000],
    ['then dies', CRASHED, TURN_MS],
  ])('whose node %s is left to the first candidate, even if the second notices it first', (_, status, waitMs) => {
    const node = candidate('h3')
    node.arp.delete(VIP)
    node.run(15_000, () => node.events('unverified').length > 0)
    node.run(900)
    node.update(owner('h1', [VIP], status))
    expect(node.untilOwner()).toSatisfy((ms: number) => ms >= waitMs && ms < waitMs + 500)
  })

  it('to many VIPs costs few probes for each', () => {
    const homes = vips(10, 80)
    const node = new Driver('h1', memberOf('h1', { homes }), memberOf('h2'))
    node.run(5_000)
    const { probesSent } = node.failover.counts
    node.update(memberOf('h2', { announces: homes.map((address) => ({ address, epoch: 9 })) }))
    node.run(3_000)
    expect(node.failover.claims.map(({ epoch }) => epoch)).toEqual(homes.map(() => 10))
    expect(node.failover.counts.probesSent - probesSent).toBeLessThan(3 * 80 + 40)
  })
})

it.each([
  ["the owner's host", '10.1.0.1', true],
  ['a client', CLIENT, true],
  ['nobody', '', false],
])(
  'of two nodes without a router, one takes over only if it is not isolated: %s answers ARP',
  (_, neighbor, takesOver) => {
    const node = new Driver('h2', owner('h1', [VIP]), memberOf('h2', { homes: [VIP6] }))
    node.input.links = [{ ...LINK, gateways: [], acquaintances: [CLIENT] }]
    node.run(5_000)
    node.arp.clear()
    node.arp.set(neighbor, macOf('h1'))
    node.update(owner('h1', [VIP], { status: 'dead' }))
    node.input.lastExchangeAgeMs = Infinity
    expect(node.untilOwner()).toSatisfy((ms: number) => (takesOver ? ms < 500 : ms === Infinity))
    expect(node.events('not-claimed')).toEqual(takesOver ? [] : [expect.stringContaining('may be isolated')])
    expect(node.failover.announced).toContain(VIP6)
  },
)

it('a node at its claim limit leaves further VIPs to other nodes, and reserves slots for its own', () => {
  const [homes, others] = [vips(10, 200), vips(11, 200)]
  const node = new Driver('h2', memberOf('h2', { homes }))
  node.update(owner('h1', others, CRASHED))
  for (const own of [homes, [...homes, VIP]]) {
    node.update(memberOf('h2', { homes: own }))
    node.run(5_000)
    expect(node.failover.claims).toHaveLength(CLAIMS_MAX)
    expect([...node.failover.announced]).toEqual(expect.arrayContaining(own))
    expect(textsOf(node.failover.conditions)).toEqual([
      `${own.length + others.length - CLAIMS_MAX} VIPs are left to other nodes: a node can announce at most ${CLAIMS_MAX}`,
    ])
  }
})

describe('a failback', () => {
  const returning = (homes: string[]) =>
    new Driver('h1', memberOf('h1', { homes }), memberOf('h2', { announces: claims(homes) }))

  it.each([false, true])('takes no VIP from a peer that is too old, unless it drains: %s', (draining) => {
    const old = memberOf('h2', { ...TOO_OLD, announces: claims([VIP]), draining })
    const node = new Driver('h1', memberOf('h1', { homes: [VIP] }), old)
    node.input.isPulledFromAll = () => true
    node.run(10_000, () => (node.failover.releaseAnswered(VIP, 2, true), false))
    expect(node.failover.announced.has(VIP)).toBe(draining)
  })

  it('of many VIPs syncs 16 at a time', () => {
    const node = returning(vips(10, 40))
    node.run(5_000)
    expect(node.did('pull')).toHaveLength(16)
    node.input.isPulledFromAll = () => true
    node.run(10_000, () => (vips(10, 40).forEach((vip) => node.failover.releaseAnswered(vip, 2, true)), false))
    expect(node.failover.announced.size).toBe(40)
  })

  it.each([
    ['h2', TURN_MS],
    ['h3', 2 * TURN_MS],
  ])('to a node that becomes suspect after the release leaves that node its turn before %s', (name, turnMs) => {
    const node = new Driver(name, owner('h1', [VIP], CRASHED), memberOf('h2'), memberOf('h3'))
    node.arp.delete(VIP)
    node.run(500)
    node.update(memberOf('h1', { homes: [VIP] }), memberOf('h2', { announces: [{ address: VIP, epoch: 2 }] }))
    node.run(100)
    expect(node.failover.announced.has(VIP)).toBe(name === 'h2')
    expect(node.failover.release(VIP, 3, 'id-h1')).toBeUndefined()
    node.update(memberOf('h1', { homes: [VIP] }, { status: 'suspect' }), memberOf('h2'))
    expect(node.untilOwner()).toSatisfy((ms: number) => ms >= turnMs && ms < turnMs + 500)
  })

  it('respects a refusal', () => {
    const node = returning([VIP])
    node.input.isPulledFromAll = () => true
    node.run(6_000, () => (node.failover.releaseAnswered(VIP, 2, false), false))
    expect([node.failover.claims, node.events('not-claimed')]).toEqual([[], ['h2 refuses to release the VIP']])
  })

  it.each<[string, (node: Driver) => unknown]>([
    ['it stops answering ARP', (node) => node.arp.delete(VIP)],
    ['it confirms the release', (node) => node.run(2_100, () => (node.failover.releaseAnswered(VIP, 2, true), false))],
  ])('waits for an unresponsive owner, until %s', (_, change) => {
    const node = returning([VIP])
    node.input.isPulledFromAll = () => true
    node.run(30_000)
    expect(node.failover.claims).toEqual([])
    expect(node.events('not-claimed')[0]).toBe('h2 still serves the VIP, but does not respond')
    change(node)
    expect(node.untilOwner()).toBeLessThan(2_500)
  })

  it.each([
    ['keeps its flow sync after a short refusal', 6_000, 0],
    ['restarts its flow sync once after a long refusal', 30_000, 1],
  ])('%s', (_, refusedMs, restarts) => {
    const node = returning([VIP])
    node.input.isPulledFromAll = () => true
    node.run(refusedMs, () => (node.failover.releaseAnswered(VIP, 2, false), false))
    node.run(2_000, () => (node.failover.releaseAnswered(VIP, 2, true), node.failover.announced.has(VIP)))
    expect([node.failover.announced.has(VIP), node.did('end-pull').length]).toEqual([true, restarts])
  })
})

it('the winner of two simultaneous claims runs its hook again', () => {
  const node = new Driver('h1', memberOf('h1', { homes: [VIP] }), memberOf('h2'))
  node.input.isHooked = true
  node.run(5_000)
  node.update(owner('h1', [VIP]), memberOf('h2', { announces: claims([VIP]) }))
  node.run(100)
  node.update(memberOf('h2'))
  node.run(100)
  expect(node.did('hook')).toHaveLength(1)
  node.run(3_000)
  expect(node.did('hook').map(({ hook }) => hook)).toEqual(['announce', 'announce'])
})

it('a VIP with an enforced service goes to a preferred owner without eBPF only if no other node takes it', () => {
  const enforced = servicesFrom('{ name: db, protocol: tcp, port: 5432, mode: single-primary, check: { type: tcp } }')
  const record = advertise(enforced, { name: '' }, { health: new Map([['db', 'healthy']]) })
  const node = new Driver(
    'h1',
    memberOf('h1', { ...record, homes: [VIP] }),
    memberOf('h2', { ...record, announces: claims([VIP]) }),
  )
  Object.assign(node.input, { enforced, canEnforce: false, isPulledFromAll: () => true })
  expect(node.untilOwner()).toBe(Infinity)
  node.arp.delete(VIP)
  node.update(memberOf('h2', record))
  expect(node.untilOwner()).toSatisfy((ms: number) => ms > TURN_MS && ms < 2 * TURN_MS)
})

describe('periodic announcements while a peer is lost', () => {
  /** @returns whether the node repeats its announcements while its probes have this result */
  function repeats(node: Driver, answer: HolderAnswer): boolean {
    node.input.watch = { ...node.input.watch, answerOf: () => answer }
    node.failover.viewChanged()
    node.run(5_000)
    return node.failover.announced.has(VIP) && node.failover.quiet?.addresses.includes(VIP) !== true
  }

  function successor(): Driver {
    const node = candidate('h2')
    node.arp.delete(VIP)
    node.update(owner('h1', [VIP], CRASHED))
    node.untilOwner()
    return node
  }

  function expire(node: Driver, name: string): void {
    node.input.members = node.input.members.filter(({ record }) => record.name !== name)
  }

  it('resume without a view when the peer expires, and the probes end', () => {
    const node = successor()
    const watched = () => [true, false].flatMap((isRoutine) => node.failover.watched(isRoutine))
    expect([repeats(node, 'silent'), watched()]).toEqual([false, [VIP]])
    expire(node, 'h1')
    expect([repeats(node, 'silent'), watched(), node.failover.quiet]).toEqual([true, [], undefined])
  })

  it('stay off after the expiry while the probes no longer return', () => {
    const node = successor()
    repeats(node, 'here')
    repeats(node, 'silent')
    expire(node, 'h1')
    expect([repeats(node, 'silent'), repeats(node, 'here'), node.failover.quiet]).toEqual([false, true, undefined])
  })
})

it('an idle node does not recompute failover candidates, but still verifies claims', () => {
  const node = candidate('h2')
  const [hashes, probes] = [node.hashes, node.did('question').length]
  node.run(10_000)
  expect(node.hashes).toBe(hashes)
  expect(node.did('question').length).toBeGreaterThan(probes + 1)
})
