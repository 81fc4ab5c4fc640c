/** Checks that every datapath counter is exported as a metric and documented. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import {
  COUNTER,
  COUNTER_NAMES,
  DROP,
  DROP_REASONS,
  readDatapathState,
  sharedCounters,
  sharedCountersBuffer,
} from '../../datapath/counters.ts'
import { METRICS, type MetricSource } from '../../node/interfaces/api/metrics-table.ts'

const DOCS = join(import.meta.dirname, '../../docs')
const reference = readFileSync(join(DOCS, 'reference/metrics.md'), 'utf8')

const state = () => {
  const shared = sharedCounters(sharedCountersBuffer())
  // Each counter gets a unique value that no sum of other counters can equal.
  for (const [i, name] of COUNTER_NAMES.entries()) shared.values[COUNTER[name]] = 1_000_000 + i
  return readDatapathState(shared)
}

/** Returns the datapath's samples in a scrape, formatted as `metric label value`. */
function samples(): string[] {
  const control = {
    engine: state(),
    load: 0,
    localLimit: 0,
    isStale: false,
    announced: 0,
    vipCount: 0,
    sockets: {},
    uptimeMs: 0,
    paths: { ways: {}, peers: {}, rttMicros: [] },
  }
  // The datapath metrics read only these fields.
  const source = { control, handoff: {} } as unknown as MetricSource
  return METRICS.filter(({ name }) =>
    /^dpr_(?:active_flows|flow_entries|engine|flows|packets|snapshot|tunnel)/u.test(name),
  ).flatMap(({ name, read }) => read(source).map(([value, ...labels]) => `${name} ${labels.join(' ')} ${value}`))
}

/** Counters that are not exported. The two threads use them to exchange timestamps, address conflicts and status. */
const PRIVATE = new Set([
  'leaseUntilMs',
  'heartbeatMs',
  'batches',
  'conflictAddress',
  'conflictMac',
  'conflictMs',
  'puntedServices',
])

describe('counters, metrics and the reference', () => {
  test.each(COUNTER_NAMES.filter((name) => !PRIVATE.has(name)))('%s is exported', (name) => {
    const value = 1_000_000 + COUNTER_NAMES.indexOf(name)
    // `framesRead` is exported only as part of the total of received packets.
    const sum = 1_000_000 * 2 + COUNTER_NAMES.indexOf('framesRead') + COUNTER_NAMES.indexOf('packetsBypassed')
    const wanted = name === 'framesRead' ? `dpr_packets_in_total  ${sum}` : ` ${value}`
    expect(samples().filter((sample) => sample.endsWith(wanted))).not.toEqual([])
  })

  const meaningsOf = (metric: string) => Object.keys(METRICS.find(({ name }) => name === metric)!.values!).toSorted()

  test('exactly the existing drop reasons are documented', () => {
    expect(meaningsOf('dpr_packets_dropped_total')).toEqual([...DROP_REASONS].toSorted())
  })

  test('exactly the existing event counters are documented', () => {
    expect(meaningsOf('dpr_engine_events_total')).toEqual(Object.keys(state().counters.events).toSorted())
  })

  test('every drop reason is a label value', () => {
    const { drops } = state().counters
    expect(Object.keys(drops).toSorted()).toEqual([...DROP_REASONS].toSorted())
    expect(new Set(Object.values(DROP)).size).toBe(DROP_REASONS.length)
  })

  test('the reference lists every verdict and limit', () => {
    const labels = samples().flatMap((sample) => {
      const [name, label] = sample.split(' ')
      return name === 'dpr_packets_total' || name === 'dpr_engine_limit_used' ? [label!] : []
    })
    expect(labels).toHaveLength(8 + 5)
    for (const label of labels) expect(reference).toContain(`\`${label}\``)
  })
})
