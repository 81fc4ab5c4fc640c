/** Host reconciliation: which changes are applied, in which order, and what happens when an update fails. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import type { HostAttachment } from '../../../node/host/links/host-facts.ts'
import type { Screening } from '../../../datapath/kernel/fallback-screening.ts'
import { HostFollower } from '../../../node/control/host-follower.ts'
import { createLogger } from '../../../node/base/log.ts'
import { Warnings } from '../../../node/base/warnings.ts'
import { HOST_ATTACHMENT, memberOf } from '../members.ts'

const planOf = (...vips: string[]): HostPlan => ({
  device: 'dpr0',
  interfaces: ['eth0', 'eth1'].map((name) => ({ name, ifindex: 7, mac: '02:00:00:00:00:01', address: '10.1.0.1' })),
  vips,
  clamps: [],
})

const attachmentOf = (name: string, changes: Partial<HostAttachment> = {}): HostAttachment => ({
  ...HOST_ATTACHMENT,
  interface: name,
  ...changes,
})

const warnings = new Warnings()
let plan: HostPlan
let attachments: HostAttachment[]
let version: number
let knownAs: string
let updates = 0
let isPlaceholderGone = false
let isTouched = false
let areLinksTouched = false
let lacksZone = false
let failure: Error | undefined
let told: string[]
let snapshot: Screening = { services: [] }
let screening: Screening | undefined
let follower: HostFollower

beforeEach(() => {
  vi.useFakeTimers()
  warnings.clear('host-update-failed')
  warnings.clear('host-update-failed', { key: 'fallback' })
  ;[plan, version, failure, told] = [planOf('10.1.0.101'), 1, undefined, []]
  knownAs = '10.1.0.1'
  attachments = [attachmentOf('eth0'), attachmentOf('eth1')]
  const tell = (what: string, addresses: Iterable<string>): void => {
    if (failure !== undefined) throw failure
    told.push(`${what}: ${[...addresses].join(' ')}`)
  }
  const others = [memberOf('b2'), memberOf('c3', {}, { status: 'left' })]
  const members = () => [memberOf('a1', { gossipAddress: knownAs }, { self: true }), ...others]
  follower = new HostFollower({
    host: {
      announced: async () => undefined,
      mayHaveChanged: (part) => (part === 'links' ? areLinksTouched : isTouched),
      takeLosses: async () => undefined,
      mayLackZone: () => lacksZone,
      update: async ({ vips }) => tell('host', vips),
    },
    datapath: {
      setLinks: (links) =>
        tell(
          'links',
          links.map(({ name, mac }) => `${name} ${mac.at(-1)}`),
        ),
    },
    control: {
      get clusterState() {
        return { plan, wanted: attachments, announced: [], addresses: [] }
      },
      published: {
        get snapshot() {
          return snapshot
        },
      },
      setAccepted: (addresses) => tell('accepts', addresses),
    },
    membership: { members, version: () => version },
    decap: {
      setScreening: (wanted) => void (screening = wanted),
      attach: (interfaces) =>
        tell(
          'stand-in',
          interfaces.map(({ name }) => name),
        ),
      isMissing: () => isPlaceholderGone,
      setMembers: (addresses) => tell('members', addresses),
      setVips: (addresses) => tell('published', addresses),
    },
    udp: {
      attach: (_links, address) => tell('tunnels in UDP', [address]),
      isMissing: () => false,
      setMembers: () => undefined,
    },
    encrypts: () => false,
    plan,
    attachments,
    log: createLogger({ level: 'silent', format: 'json' }),
    warnings,
  })
})
afterEach(() => void vi.useRealTimers())

/** Follows the news, waits for the host, and returns what it was told. */
async function follow(): Promise<string[]> {
  told = []
  follower.follow(updates, Date.now())
  await vi.advanceTimersByTimeAsync(0)
  return told
}

const PLACEHOLDER = ['members: 10.1.0.2', 'published: 10.1.0.101']
const ATTACHED = ['tunnels in UDP: 10.1.0.1', 'stand-in: eth0 eth1']

test('the fallback decapsulator gets all peers that have not left, and no redundant updates', async () => {
  expect(await follow()).toEqual(PLACEHOLDER)
  expect(await follow()).toEqual([])
  version = 2
  expect(await follow()).toEqual(PLACEHOLDER)
})

test("the tunnel programs know the peers before they replace the previous daemon's programs", () => {
  follower.attach()
  expect(told).toEqual([...PLACEHOLDER, ...ATTACHED])
})

test('tunnel programs are re-attached when the gossip address changes', async () => {
  await follow()
  ;[version, knownAs] = [2, '203.0.113.1']
  expect(await follow()).toEqual([...PLACEHOLDER, 'tunnels in UDP: 203.0.113.1', 'stand-in: eth0 eth1'])
  version = 3
  expect(await follow()).toEqual(PLACEHOLDER)
})

test('a new plan is applied before its addresses are advertised; an identical plan is not applied', async () => {
  await follow()
  plan = planOf('10.1.0.101')
  expect(await follow()).toEqual(PLACEHOLDER)
  plan = planOf('10.1.0.102')
  expect((await follow()).slice(2)).toEqual(['host: 10.1.0.102', 'accepts: 10.1.0.102'])
})

test('a failed host update raises a warning and is retried after a second', async () => {
  await follow()
  plan = planOf('10.1.0.102')
  failure = new Error('no such device')
  expect(await follow()).toEqual([])
  expect(warnings.texts).toHaveLength(2)
  failure = undefined
  expect(await follow(), 'too early').toEqual([])
  await vi.advanceTimersByTimeAsync(1_000)
  expect((await follow()).map((line) => line.split(':')[0])).toEqual(['members', 'published', 'host', 'accepts'])
  expect(warnings.texts).toEqual([])
})

test('a missing conntrack zone does not wait for the periodic check', async () => {
  await follow()
  await vi.advanceTimersByTimeAsync(5_000)
  lacksZone = true
  const updates = [await follow(), await follow()]
  lacksZone = false
  expect(updates).toEqual([['host: 10.1.0.101'], []])
})

test("other programs' changes cause an update only if they matter, and at most every five seconds", async () => {
  await follow()
  updates++
  await vi.advanceTimersByTimeAsync(5_000)
  expect(await follow(), 'a container has started').toEqual([])
  updates++
  areLinksTouched = true
  await vi.advanceTimersByTimeAsync(4_999)
  expect(await follow()).toEqual([])
  await vi.advanceTimersByTimeAsync(1)
  expect(await follow()).toEqual(['host: 10.1.0.101'])
  areLinksTouched = false
})

test('a repair attaches missing filters, and tells whether it has succeeded', async () => {
  await follow()
  ;[told, isPlaceholderGone] = [[], true]
  expect([await follower.restore(), told]).toEqual([true, ['host: 10.1.0.101', ...PLACEHOLDER, ...ATTACHED]])
  ;[failure, isPlaceholderGone] = [new Error('no such device'), false]
  expect(await follower.restore()).toBe(false)
})

test('what has no notification is polled', async () => {
  await follow()
  isTouched = true
  await vi.advanceTimersByTimeAsync(29_999)
  expect(await follow()).toEqual([])
  await vi.advanceTimersByTimeAsync(1)
  expect(await follow()).toEqual(['host: 10.1.0.101'])
  isTouched = false
})

test('an untouched host is still compared with the plan every ten minutes', async () => {
  await follow()
  const compared: number[] = []
  for (let second = 1; second <= 1_300; second++) {
    await vi.advanceTimersByTimeAsync(1_000)
    if ((await follow()).length > 0) compared.push(second)
  }
  expect(compared).toEqual([600, 1_200])
})

test('a MAC change updates the host, then the datapath, then the member record', async () => {
  await follow()
  attachments = [attachmentOf('eth0', { mac: '02:00:00:00:00:2a' }), attachmentOf('eth1')]
  expect(await follow()).toEqual([
    'host: 10.1.0.101',
    'links: eth0 42 eth1 1',
    'members: 10.1.0.2',
    'published: 10.1.0.101',
    ...ATTACHED,
    'accepts: 10.1.0.101',
  ])
  expect(await follow()).toEqual([])
})

test('a link that goes down keeps its filters, and only the datapath is updated', async () => {
  await follow()
  attachments = [attachmentOf('eth0', { up: false }), attachmentOf('eth1')]
  expect(await follow()).toEqual(['links: eth1 1', 'accepts: 10.1.0.101'])
  attachments = [attachmentOf('eth0'), attachmentOf('eth1')]
  expect(await follow()).toEqual(['links: eth0 1 eth1 1', 'accepts: 10.1.0.101'])
})

test('nothing is changed after a stop', async () => {
  await follow()
  await follower.stop()
  plan = planOf('10.1.0.102')
  expect((await follow()).filter((line) => line.startsWith('host'))).toEqual([])
})

test('a warning is reported once, and again when its text changes', () => {
  const some = new Warnings()
  expect([
    some.raise('host-update-failed', 'a'),
    some.raise('host-update-failed', 'a'),
    some.raise('host-update-failed', 'b'),
  ]).toEqual([true, false, true])
  some.clear('host-update-failed')
  expect(some.raise('host-update-failed', 'b')).toBe(true)
})

test('of the plans that wait for the host, only the latest is applied', async () => {
  await follow()
  told = []
  for (const last of [102, 103, 104]) {
    plan = planOf('10.1.0.101', `10.1.0.${last}`)
    follower.follow(updates, Date.now())
  }
  // This change alone needs no host update, but the plans that it replaces do.
  attachments = [attachmentOf('eth0'), attachmentOf('eth1', { up: false })]
  follower.follow(updates, Date.now())
  await vi.advanceTimersByTimeAsync(0)
  expect(told.filter((line) => /^(host|accepts):/u.test(line))).toEqual([
    'host: 10.1.0.101 10.1.0.104',
    'accepts: 10.1.0.101 10.1.0.104',
  ])
})

test('gives the fallback decapsulator a new ban although the host plan is unchanged', () => {
  follower.follow(0, 0)
  snapshot = { ...snapshot, bans: ['192.0.2.1/32'] }
  follower.follow(0, 0)
  expect(screening?.bans).toEqual(['192.0.2.1/32'])
})
