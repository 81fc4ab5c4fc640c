/** Validation of seeds and gossip options. */
import { describe, expect, test } from 'vitest'
import { lanConfig, wanConfig } from '../../gossip/config.ts'
import { parseSeed } from '../../gossip/links/seeds.ts'
import { codeOf } from './members/trust-fixtures.ts'

test.each(['10.1.0.2', '10.1.0.2:0', '10.1.0.256:7600', 'host:7600', '10.1.0.2:7600:1', ''])(
  'seed %j is rejected',
  (text) => {
    expect(codeOf(() => parseSeed(text))).toBe('E_GOSSIP_SEED')
  },
)

describe('configuration', () => {
  test.each([
    { name: 'no number', config: { probeTimeoutMs: Number.NaN } },
    { name: 'a zero duration', config: { probeTimeoutMs: 0 } },
    { name: 'no time for indirect probes', config: { probeTimeoutMs: 150 } },
    { name: 'no time to refute', config: { suspicionMinMs: 300 } },
    { name: 'more accusers than are kept', config: { accusersWanted: 5 } },
    { name: 'a fractional number of indirect probes', config: { indirectProbes: 1.5 } },
    { name: 'a zero urgent fanout', config: { urgentFanout: 0 } },
    { name: 'a zero forward fanout', config: { forwardFanout: 0 } },
    { name: 'too many rings', config: { overlayRings: 17 } },
    { name: 'an oversized digest', config: { digestEntriesMax: 1_025 } },
    { name: 'no space for a load report', config: { reportBytesMax: 10 } },
    { name: 'a quiet period longer than the retention time', config: { forgetAfterMs: 1_000 } },
  ])('rejects $name', ({ config }) => {
    expect(codeOf(() => lanConfig(config))).toBe('E_GOSSIP_CONFIG')
  })

  test.each([
    { name: 'lan', preset: lanConfig },
    { name: 'wan', preset: wanConfig },
  ])('$name: is frozen and accepts overrides', ({ preset }) => {
    expect(Object.isFrozen(preset())).toBe(true)
    expect(preset({ indirectProbes: 5 }).indirectProbes).toBe(5)
  })
})
