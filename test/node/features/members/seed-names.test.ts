/** Seeds that are host names. */
import { expect, it } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { resolveSeeds } from '../../../../node/features/members/seed-names.ts'

const HOSTS: Record<string, string[]> = { 'h2.example.org': ['10.1.0.2', '2001:db8::2'], h1: ['127.0.1.1'] }

function seedsOf(...seeds: string[]): readonly string[] {
  const config = {
    name: 'h1',
    nodeAddress: '10.1.0.1',
    publishNodeAddress: true,
    publishedRanges: [],
    gossip: { seeds },
  }
  return parseConfig(JSON.stringify({ ...config, services: [{ protocol: 'tcp', port: 80 }] }), 'c.yaml').gossip.seeds
}

it('a name yields all its usable addresses, with the port of the seed', async () => {
  const seeds = seedsOf('H2.example.org.:7601', '10.1.0.3', 'h1', 'unknown.example.org')
  expect(await resolveSeeds(seeds, async (name) => HOSTS[name] ?? [])).toEqual({
    endpoints: ['10.1.0.2:7601', '[2001:db8::2]:7601', '10.1.0.3:7600'],
    unresolved: ['h1', 'unknown.example.org'],
  })
})

it.each(['10.1.0.2o', '10.1.0.256', '10.1.0', 'h2:65536', 'http://h2', 'h 2'])('%s is no seed', (seed) => {
  expect(() => seedsOf(seed)).toThrow(
    expect.objectContaining({ problems: [expect.objectContaining({ remedy: expect.stringContaining('host name') })] }),
  )
})
