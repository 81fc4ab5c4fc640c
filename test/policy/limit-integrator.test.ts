/**
 * The limit controller in a closed loop, in virtual time. The load source is CPU, which is not proportional to flows: a
 * flow has a different cost on each host, and one host has other work. The cluster must become balanced and stay
 * balanced.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { mulberry32 } from '../../lab/load/load.ts'
import { exponential } from '../../lab/simulate/random.ts'
import { aboveAverage, targetOf } from '../../policy/above-average.ts'
import { LIMIT_MAX, LIMIT_MIN, nextLimit, STEP_MAX } from '../../policy/limit-integrator.ts'
import { memberWith, settingsWith } from './views.ts'

describe('one step', () => {
  const sample = fc.record({
    load: fc.double({ min: 0, max: 1_000, noNaN: true }),
    target: fc.double({ min: 1e-9, max: 100, noNaN: true }),
    activeFlows: fc.nat(1_000_000),
    sinceMs: fc.nat(10_000),
  })
  const limits = fc.double({ min: LIMIT_MIN, max: LIMIT_MAX, noNaN: true })

  it('changes by at most a quarter, within the limits and in the right direction', async () => {
    await fc.assert(
      fc.property(limits, sample, (limit, given) => {
        const next = nextLimit(limit, given)
        expect(next).toBeGreaterThanOrEqual(Math.max(LIMIT_MIN, limit * (1 - STEP_MAX) * (1 - 1e-12)))
        expect(next).toBeLessThanOrEqual(Math.min(LIMIT_MAX, limit * (1 + STEP_MAX) * (1 + 1e-12)))
        if (given.load > given.target) expect(next).toBeLessThanOrEqual(limit)
        else expect(next).toBeGreaterThanOrEqual(limit)
      }),
      { seed: 1998, numRuns: 2_000 },
    )
  })

  const rows: { name: string; limit: number; load: number; activeFlows: number; next: number }[] = [
    { name: 'no change at the target', limit: 100, load: 0.5, activeFlows: 100, next: 100 },
    {
      name: 'no change below the target while the limit restricts no flows',
      limit: 100,
      load: 0.1,
      activeFlows: 20,
      next: 100,
    },
    {
      name: 'an idle host at its flow limit raises it by a quarter',
      limit: 100,
      load: 0,
      activeFlows: 99,
      next: 125,
    },
    {
      name: 'above the target, the limit first drops to the active flow count',
      limit: 100,
      load: 0.6,
      activeFlows: 90,
      next: 90,
    },
    { name: 'the limit drops by at most a quarter per sample', limit: 100, load: 0.6, activeFlows: 10, next: 75 },
    {
      name: 'the limit does not wind down far below the active flow count',
      limit: 50,
      load: 5,
      activeFlows: 100,
      next: 50,
    },
  ]
  it.each(rows)('$name', ({ limit, load, activeFlows, next }) => {
    expect(nextLimit(limit, { load, target: 0.5, activeFlows, sinceMs: 500 })).toBeCloseTo(next, 9)
  })
})

interface Loop {
  /** Share of a host's CPU that a flow takes. */
  costs: number[]
  /** Share of a host's CPU that other work takes. */
  other: number[]
  arrivals: number[]
  /** Number of flows that begin in a second, on all hosts. */
  flowsPerSecond: number
  flowMs: number
}

const SAMPLE_MS = 500
const STEP_MS = 10

/**
 * Runs a loop for three minutes, and measures the last one.
 * @returns mean load of each host, its standard deviation, the mean flows, and the limits
 */
function run({ costs, other, arrivals, flowsPerSecond, flowMs }: Loop) {
  const random = mulberry32(2_026)
  const settings = settingsWith({ maglevSlots: 101 })
  const hosts = costs.map((_, host) => ({
    flows: 0,
    load: other[host]!,
    history: [] as number[],
    limit: 25,
    table: { localLimit: 25, ring: [host] as readonly number[] },
    cursor: 0,
    busyMs: 0,
    nextMs: 0,
    seen: [] as number[],
  }))
  const between = (host: number) => exponential(random, 1_000 / (flowsPerSecond * arrivals[host]!))
  hosts.forEach((me, host) => (me.nextMs = arrivals[host]! > 0 ? between(host) : Infinity))
  const ends = new Map<number, number[]>()
  for (let nowMs = 0; nowMs < 180_000; nowMs += STEP_MS) {
    for (const host of ends.get(nowMs) ?? []) hosts[host]!.flows--
    ends.delete(nowMs)
    hosts.forEach((me, host) => {
      me.busyMs += STEP_MS * Math.min(1, me.flows * costs[host]! + other[host]!)
      me.history.push(me.load)
      if ((nowMs + host * 70) % SAMPLE_MS === 0 && nowMs > SAMPLE_MS) {
        me.load += (1 - Math.exp(-SAMPLE_MS / 2_000)) * (me.busyMs / SAMPLE_MS - me.load)
        me.busyMs = 0
        // Loads that peers report are 300 ms old.
        const members = hosts.map((peer, index) =>
          memberWith(index, { self: index === host, load: index === host ? me.load : (peer.history.at(-30) ?? 0) }),
        )
        const target = targetOf({ members }, settings)
        me.limit = nextLimit(me.limit, {
          load: me.load,
          target: target.load,
          activeFlows: me.flows,
          sinceMs: SAMPLE_MS,
        })
        me.table = aboveAverage({ members, localLimit: Math.ceil(me.limit) }, settings, Math.floor(random() * 2 ** 32))
      }
      if (nowMs >= 120_000) me.seen.push(me.load)
    })
    hosts.forEach((me, host) => {
      for (; me.nextMs < nowMs + STEP_MS; me.nextMs += between(host)) {
        const { localLimit, ring } = me.table
        const to = me.flows < localLimit || ring.length === 0 ? host : ring[me.cursor++ % ring.length]!
        hosts[to]!.flows++
        const endMs = nowMs + STEP_MS * Math.max(1, Math.ceil(exponential(random, flowMs) / STEP_MS))
        const list = ends.get(endMs)
        if (list === undefined) ends.set(endMs, [to])
        else list.push(to)
      }
    })
  }
  const mean = (values: number[]) => values.reduce((sum, value) => sum + value, 0) / values.length
  const means = hosts.map(({ seen }) => mean(seen))
  const deviations = hosts.map(({ seen }, h) => Math.sqrt(mean(seen.map((load) => (load - means[h]!) ** 2))))
  return { means, deviations, flows: hosts.map(({ flows }) => flows), limits: hosts.map(({ limit }) => limit) }
}

describe('in a closed loop', () => {
  const rows: (Loop & { name: string; levelled: number; quiet: number })[] = [
    {
      name: 'one of four hosts spends half its CPU on other work and gets a quarter of the clients',
      costs: [0.002, 0.002, 0.002, 0.002],
      other: [0.4, 0, 0, 0],
      arrivals: [0.25, 0.25, 0.25, 0.25],
      flowsPerSecond: 400,
      flowMs: 2_000,
      levelled: 1.08,
      quiet: 0.08,
    },
    {
      name: 'all clients connect to the slowest of three hosts',
      costs: [0.006, 0.002, 0.002],
      other: [0, 0, 0],
      arrivals: [1, 0, 0],
      flowsPerSecond: 200,
      flowMs: 2_000,
      levelled: 1.08,
      quiet: 0.08,
    },
    {
      name: 'flows last 20 s, so a lower limit takes effect slowly',
      costs: [0.004, 0.002, 0.002, 0.002],
      other: [0.1, 0, 0, 0],
      arrivals: [0.7, 0.1, 0.1, 0.1],
      flowsPerSecond: 30,
      flowMs: 20_000,
      levelled: 1.08,
      quiet: 0.08,
    },
    {
      name: 'flows last 200 ms, so they follow the limit immediately',
      costs: [0.004, 0.002, 0.002, 0.002],
      other: [0.1, 0, 0, 0],
      arrivals: [0.7, 0.1, 0.1, 0.1],
      flowsPerSecond: 3_000,
      // Loads that are smoothed over 2 s are ten flows old: without its band the ring hunts, by 19 %.
      flowMs: 200,
      levelled: 1.08,
      quiet: 0.05,
    },
    {
      name: 'one of four hosts is always busy with other work, and clients connect to all',
      costs: [0.002, 0.002, 0.002, 0.002],
      other: [0.9, 0, 0, 0],
      arrivals: [0.25, 0.25, 0.25, 0.25],
      flowsPerSecond: 400,
      flowMs: 2_000,
      // The busy host is one of four, with the others level: it cannot get rid of what is no flow, and gets no flow besides.
      levelled: 1.5,
      quiet: 0.05,
    },
  ]
  it.each(rows)('$name: balanced and stable', ({ name, levelled, quiet, ...loop }) => {
    const { means, deviations, flows, limits } = run(loop)
    const average = means.reduce((sum, load) => sum + load, 0) / means.length
    const show = (values: number[], digits: number) => values.map((value) => value.toFixed(digits)).join(' ')
    console.log(
      `${name}: load ${show(means, 3)}, deviation ${show(deviations, 3)}, flows ${show(flows, 0)}, limits ${show(limits, 0)}`,
    )
    expect(Math.max(...means) / average).toBeLessThanOrEqual(levelled)
    // An oscillation would show as a deviation of the order of the load itself.
    for (const deviation of deviations) expect(deviation / average).toBeLessThanOrEqual(quiet)
  })
})
