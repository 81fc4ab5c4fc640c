/** Tests the lab specification: address assignment and validation. */
import { describe, expect, test } from 'vitest'
import { parse } from 'yaml'
import { hostConfig } from '../../lab/files.ts'
import {
  HOSTS_PER_SEGMENT_MAX,
  SEGMENTS_MAX,
  labHosts,
  labSpec,
  publishedRanges,
  seedsOf,
  type LabSpecOptions,
} from '../../lab/spec.ts'

describe('addresses', () => {
  test('hosts are numbered consecutively, and addresses restart in each segment', () => {
    const hosts = labHosts(labSpec({ name: 'x' }))
    expect(
      hosts.map(({ name, namespace, segment, address, published, gateway }) =>
        [name, namespace, segment, address, ...published, gateway].join(' '),
      ),
    ).toEqual([
      'h1 dpr-x-h1 lan-a 10.1.0.1 10.1.0.101 10.1.0.254',
      'h2 dpr-x-h2 lan-a 10.1.0.2 10.1.0.102 10.1.0.254',
      'h3 dpr-x-h3 lan-b 10.2.0.1 10.2.0.101 10.2.0.254',
      'h4 dpr-x-h4 lan-b 10.2.0.2 10.2.0.102 10.2.0.254',
    ])
  })

  test('the largest lab has no duplicate addresses, and every VIP is within its range', () => {
    const spec = labSpec({ segments: SEGMENTS_MAX, hostsPerSegment: HOSTS_PER_SEGMENT_MAX })
    const hosts = labHosts(spec)
    const addresses = hosts.flatMap((host) => [host.address, host.gateway, ...host.published])
    const gateways = SEGMENTS_MAX - hosts.length
    expect(new Set(addresses).size).toBe(addresses.length + gateways)
    expect(new Set(hosts.map((host) => host.mac)).size).toBe(hosts.length)
    for (const host of hosts) {
      const [a, b, c, last] = host.published[0]!.split('.')
      expect(publishedRanges(spec)).toContain(`${a}.${b}.${c}.96/27`)
      expect(Number(last)).toBeGreaterThanOrEqual(96)
      expect(Number(last)).toBeLessThan(128)
    }
  })

  test('the seeds of a host are other hosts, never the host itself', () => {
    const spec = labSpec({ segments: 1, hostsPerSegment: 8 })
    for (const host of labHosts(spec)) {
      expect(seedsOf(spec, host)).toHaveLength(5)
      expect(seedsOf(spec, host)).not.toContain(`${host.address}:7600`)
    }
    expect(seedsOf(labSpec({ segments: 1, hostsPerSegment: 1 }), labHosts(spec)[0]!)).toEqual([])
  })
})

describe('invalid specifications', () => {
  const rows: [string, LabSpecOptions, string][] = [
    ['a name that is not valid in a file name', { name: '../x' }, 'name'],
    ['a name too long for a socket path', { name: 'x'.repeat(25) }, 'name'],
    ['no segment', { segments: 0 }, 'segments'],
    ['a fractional host count', { hostsPerSegment: 1.5 }, 'hosts-per-segment'],
    ['VIPs outside their range', { hostsPerSegment: 27 }, 'hosts-per-segment'],
    ['an unknown policy', { policy: 'least-loaded' as 'ring' }, 'policy'],
    ['an MTU below the IPv4 minimum', { mtu: 500 }, 'mtu'],
    ['not a number', { fullAt: Number.NaN }, 'full-at'],
    ['an unknown host', { overrides: { h9: {} } }, 'h9'],
    ['no workers', { capacity: { workers: 0 } }, 'capacity.workers'],
    ['a speed for an unknown host', { capacity: { workers: 1, speeds: { h9: 1 } } }, 'h9'],
    ['a speed of zero', { capacity: { workers: 1, speeds: { h2: 0 } } }, 'h2'],
  ]
  test.each(rows)('%s', (_, options, word) => {
    const error = { code: 'E_LAB_SPEC', message: expect.stringContaining(word), remedy: expect.stringMatching(/./) }
    expect(() => labSpec(options)).toThrow(expect.objectContaining(error))
  })
})

test('config overrides apply to only one host', () => {
  const spec = labSpec({ overrides: { h2: { capacity: 3 } } })
  const configs = labHosts(spec).map((host) => parse(hostConfig(spec, host)) as { capacity?: number })
  expect(configs.map((config) => config.capacity)).toEqual([undefined, 3, undefined, undefined])
})
