/** The witnesses of a link, their shared probes, and the verdicts, in virtual time. */
import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { CONCLUSIVE_MS, Links, type Scope } from '../../../../node/features/reachability/links.ts'
import type { Prober } from '../../../../node/features/reachability/prober.ts'
import { HOST_ATTACHMENT, memberOf } from '../../members.ts'

const [ROUTER, ROUTER_V6, CLIENT, LIVE, LOST] = ['10.1.0.254', 'fe80::1', '10.1.0.77', '10.1.0.2', '10.1.0.3']

beforeEach(() => void vi.useFakeTimers({ now: 0 }))
afterEach(() => void vi.useRealTimers())

function network(answers: (target: string) => boolean | 'failed', gateways = [ROUTER]) {
  const link = { ...HOST_ATTACHMENT, gateways, acquaintances: [CLIENT, LIVE] }
  const members = [
    memberOf('h1', {}, { self: true }),
    memberOf('h2'),
    memberOf('h3', {}, { status: 'suspect', statusSinceMs: 0 }),
  ]
  const sent: string[] = []
  const neighbour: Prober['neighbour'] = async (_purpose, _link, target, timeoutMs) => {
    sent.push(target)
    const answer = answers(target)
    if (answer === false) await new Promise((resolve) => setTimeout(resolve, timeoutMs))
    return answer === true ? { is: 'answers', mac: '02:00:00:00:00:0e' } : { is: answer || 'silent' }
  }
  const view = () => ({ members, links: { claimLinks: [link] } })
  const ipv6GatewaysOf = () => gateways.map(() => ROUTER_V6)
  return { link, members, sent, links: new Links({ prober: { neighbour }, view, ipv6GatewaysOf, nowMs: Date.now }) }
}

async function repeat(times: number, everyMs: number, call: () => unknown): Promise<void> {
  for (let i = 0; i < times; i++) {
    call()
    await vi.advanceTimersByTimeAsync(everyMs)
  }
}

it.each<[Scope, gateways: string[], witnesses: string[]]>([
  ['any', [ROUTER], [ROUTER, ROUTER_V6, LIVE, LOST]],
  ['any', [], [LIVE, LOST, CLIENT]],
  ['outside', [ROUTER], [ROUTER, ROUTER_V6, LOST]],
  ['outside', [], [LOST, CLIENT]],
  ['peers', [ROUTER], [LIVE]],
])('the witnesses of the scope %s with the routers %j', async (scope, gateways, witnesses) => {
  const { links, sent } = network(() => false, gateways)
  links.ask(scope, 0)
  await vi.advanceTimersByTimeAsync(1)
  expect(sent).toEqual(witnesses)
})

it("a witness is asked after the caller's own probe, which an ARP rate limit would otherwise drop", async () => {
  const { links, sent } = network(() => true)
  links.ask('peers', 0)
  sent.push(CLIENT)
  await vi.advanceTimersByTimeAsync(1)
  expect(sent).toEqual([CLIENT, LIVE])
})

it('callers share the probes, which go to one witness while it answers, and end with the calls', async () => {
  const { links, sent } = network(() => true)
  await repeat(10, 50, () => [links.ask('any', 50), links.ask('any', 100)])
  await vi.advanceTimersByTimeAsync(60_000)
  expect(sent).toEqual([ROUTER, ROUTER_V6, LIVE, LOST, ...Array<string>(9).fill(ROUTER)])
})

it('a live peer is no witness from outside', async () => {
  const { links } = network((target) => target === LIVE)
  await repeat(20, 50, () => [links.ask('outside', 200), links.ask('any', 50)])
  expect([links.isCutOff('outside', 0, 600), links.isCutOff('any', 0, 600)]).toEqual([true, false])
})

it('one request is repeated until the silence is conclusive, and no longer', async () => {
  const { links, sent } = network(() => false)
  links.ask('peers', 1_000)
  await vi.advanceTimersByTimeAsync(60_000)
  expect(sent).toHaveLength(10)
  expect([0, 1_000].map((sinceMs) => links.isCutOff('peers', sinceMs, CONCLUSIVE_MS))).toEqual([true, false])
})

it('a stall does not count as silence', async () => {
  const { links } = network(() => false)
  links.ask('peers', 1_000)
  vi.setSystemTime(3_000)
  await vi.advanceTimersByTimeAsync(350)
  expect([300, 301].map((forMs) => links.isCutOff('peers', 0, forMs))).toEqual([true, false])
})

it('is not cut off in ten minutes with 20 % frame loss in each direction', async () => {
  let seed = 1
  const arrives = (): boolean => (seed = (seed * 48_271) % 0x7fff_ffff) % 5 > 0
  const { links, link } = network(() => arrives() && arrives())
  const silences = new Set<number>()
  await repeat(3_000, 200, () => silences.add(links.observe(link, 'peers', 1_000).silentMs()))
  expect(Math.max(...silences)).toBeGreaterThan(0)
  expect(Math.max(...silences)).toBeLessThan(CONCLUSIVE_MS)
})

it.each<[name: string, answers: (target: string) => boolean | 'failed', silentAfter: number]>([
  ['times out while the router answers', (target) => target === ROUTER, 4],
  ['has answered once', (target) => target === ROUTER || Date.now() === 50, -1],
  ['cannot be asked', (target) => target === ROUTER || 'failed', -1],
  ['times out without a witness', () => false, -1],
])("a suspect's host that %s", async (_, answers, silentAfter) => {
  const { links, link, members } = network(answers)
  const verdicts: boolean[] = []
  await repeat(20, 50, () => verdicts.push(links.isHostSilent(members[2]!, link.segment, 50)))
  expect(verdicts.indexOf(true)).toBe(silentAfter)
})

it.each<[name: string, answers: (nowMs: number) => boolean, changes: string[]]>([
  ['answers', () => true, ['0 unknown', '100 answers']],
  ['is down', () => false, ['0 unknown', '1000 silent']],
  ['loses some requests', (nowMs) => nowMs < 500 || nowMs > 1_000, ['0 unknown', '100 answers']],
  ['goes down', (nowMs) => nowMs < 500, ['0 unknown', '100 answers', '1500 silent']],
  ['returns', (nowMs) => nowMs > 1_900, ['0 unknown', '1000 silent', '2500 answers']],
])('the state of a host that %s', async (_, answers, changes) => {
  const { links, link } = network(() => answers(Date.now()))
  const seen: string[] = []
  await repeat(30, 100, () => {
    const state = links.hostState(link, { address: LOST, kind: 'lost' }, 0, () => undefined)
    if (seen.at(-1)?.endsWith(state) !== true) seen.push(`${Date.now()} ${state}`)
  })
  expect(seen).toEqual(changes)
})
