/** The outlier detector against seeded traffic models, in virtual time. */
import { describe, expect, it } from 'vitest'
import { SELF, simulate, type Outcome, type Traffic } from './traffic.ts'

const SEEDS = [1, 2, 3]
const BROKEN_MS = 3_000
const REPAIRED_MS = 45_000
const SETUPS = (['dsr', 'node-ip'] as const).flatMap((mode) =>
  (['spread', 'idle', 'local', 'hash'] as const).map((placement) => ({
    mode,
    placement,
    victim: placement === 'local' ? SELF : 'h2',
  })),
)

function broken(victims: readonly string[], kind: 'drop' | 'reject', probability = 1): Pick<Traffic, 'fault'> {
  const isBroken = (nowMs: number) => nowMs >= BROKEN_MS && nowMs < REPAIRED_MS
  return {
    fault: (node, nowMs, random) =>
      victims.includes(node) && isBroken(nowMs) && random < probability ? kind : undefined,
  }
}

const ejections = ({ changes }: Outcome) => changes.filter(({ type }) => type === 'ejected')

describe.each(SETUPS)('$mode, placement $placement', ({ victim, ...setup }) => {
  it('a node that drops everything is ejected within 2 s, loses no client and is back within 30 s', () => {
    const outcome = simulate({ ...setup, seconds: 75, rate: 100, ...broken([victim], 'drop') }, 1)
    const [ejected, restored, ...more] = outcome.changes.filter(({ type }) => type !== 'trial-failed')
    expect([ejected, restored, more]).toMatchObject([{ type: 'ejected', id: victim }, { reason: 'recovered' }, []])
    expect(ejected!.atMs - BROKEN_MS).toBeLessThanOrEqual(2_000)
    expect(restored!.atMs).toBeGreaterThan(REPAIRED_MS)
    expect(outcome.lost).toBe(0)
    expect(outcome.exposedMs.filter((atMs) => atMs > ejected!.atMs).length, 'flows in trials').toBeLessThan(40)
  })

  it.each([
    { name: 'at 3 connections a second', rate: 3, kind: 'drop', withinMs: 20_000 },
    { name: 'during a SYN flood', rate: 100, kind: 'drop', forged: () => 10_000, withinMs: 3_000 },
    { name: 'that rejects', rate: 100, kind: 'reject', withinMs: 5_000 },
    { name: 'that drops 90 %', rate: 100, kind: 'drop', probability: 0.9, withinMs: 10_000 },
  ] as const)('a broken node $name is ejected', { tags: 'long' }, ({ kind, withinMs, ...traffic }) => {
    const fault = broken([victim], kind, 'probability' in traffic ? traffic.probability : 1)
    for (const seed of SEEDS) {
      const outcome = simulate({ ...setup, ...traffic, ...fault, seconds: (BROKEN_MS + withinMs) / 1_000 }, seed)
      expect(new Set(ejections(outcome).map(({ id }) => id))).toEqual(new Set([victim]))
    }
  })

  it.each<{ name: string } & Partial<Traffic>>([
    { name: '10 % loss', loss: () => 0.1 },
    { name: 'a SYN flood', forged: () => 10_000 },
    { name: 'a SYN flood with 10 % loss', forged: () => 10_000, loss: () => 0.1 },
    { name: 'a pulsed SYN flood', forged: (nowMs) => (nowMs % 1_100 < 300 ? 10_000 : 0) },
    { name: 'a slow port scan', forged: () => 3 },
    { name: 'many clients that receive nothing', deaf: 0.6 },
    { name: 'uplink outages', loss: (nowMs) => (nowMs % 10_000 < 2_000 ? 1 : 0) },
    { name: 'distant clients', roundTripMs: 700 },
    {
      name: 'server restarts',
      fault: (node, nowMs) => (node === victim && nowMs % 10_000 > 8_500 ? 'reject' : undefined),
    },
    { name: 'a fault on all nodes', fault: () => 'drop' },
  ])('$name ejects no node', { tags: 'long' }, (traffic) => {
    for (const rate of [1, 5, 100]) {
      for (const seed of SEEDS) {
        expect(ejections(simulate({ ...setup, ...traffic, rate, seconds: rate > 10 ? 20 : 60 }, seed))).toEqual([])
      }
    }
  })
})

describe('with DSR', () => {
  const base = { mode: 'dsr', placement: 'idle', rate: 100 } as const

  it('two broken nodes of three are both ejected', () => {
    const outcome = simulate({ ...base, seconds: 10, ...broken(['h2', 'h3'], 'drop') }, 1)
    expect(
      ejections(outcome)
        .map(({ id }) => id)
        .toSorted(),
    ).toEqual(['h2', 'h3'])
  })

  it.each([0.5, 0.1, 0.02])(
    'at %s connections a second, a broken node costs only a few clients',
    { tags: 'long' },
    (rate) => {
      for (const placement of ['idle', 'spread', 'hash'] as const) {
        const fault = (node: string) => (node === 'h2' ? 'drop' : undefined)
        const outcome = simulate({ ...base, placement, rate, seconds: 60 / rate, fault }, 1)
        expect(new Set(ejections(outcome).map(({ id }) => id)), placement).toEqual(new Set(['h2']))
        expect(outcome.lost, placement).toBeLessThanOrEqual(6)
      }
    },
  )

  it('on a quiet site, a distant client does not eject a repaired node again', { tags: 'long' }, () => {
    const repairedMs = 1_500_000
    const fault = (node: string, nowMs: number) => (node === 'h2' && nowMs < repairedMs ? 'drop' : undefined)
    for (const seed of SEEDS) {
      const all = ejections(simulate({ ...base, rate: 0.02, seconds: 2_500, roundTripMs: 700, fault }, seed))
      expect(all.length).toBeGreaterThan(0)
      expect(all.filter(({ atMs }) => atMs > repairedMs + 5_000)).toEqual([])
    }
  })

  it('on a quiet site, scanners and clients that receive nothing eject no node', { tags: 'long' }, () => {
    for (const placement of ['idle', 'spread', 'local'] as const) {
      for (const seed of SEEDS) {
        const quiet = { ...base, placement, rate: 0.05, seconds: 4_000, deaf: 0.1, forged: () => 0.02 }
        expect(ejections(simulate(quiet, seed)), placement).toEqual([])
      }
    }
  })

  it('a node that has died is left to the failure detector', () => {
    const traffic = { ...base, seconds: 7, ...broken(['h2'], 'drop') }
    expect(ejections(simulate(traffic, 1))).toHaveLength(1)
    expect(ejections(simulate({ ...traffic, deadMs: BROKEN_MS }, 1))).toEqual([])
  })

  it('a few clients that keep retransmitting do not eject the node that has most flows', { tags: 'long' }, () => {
    for (let seed = 0; seed < 16; seed++)
      expect(ejections(simulate({ ...base, seconds: 30, deaf: 0.1 }, seed))).toEqual([])
  })

  it('a flood without real clients rarely changes the placement', () => {
    expect(simulate({ ...base, seconds: 120, rate: 1e-9, forged: () => 10_000 }, 1).restricted).toBeLessThan(0.1)
  })

  it('a trial exposes a small part of a high connection rate', { tags: 'long' }, () => {
    const outcome = simulate({ ...base, seconds: 10, rate: 2_000, ...broken(['h2'], 'drop') }, 1)
    const inTrial = outcome.exposedMs.filter((atMs) => atMs > ejections(outcome)[0]!.atMs)
    expect(inTrial.length).toBeGreaterThan(0)
    expect(inTrial.length).toBeLessThan(25)
  })
})
