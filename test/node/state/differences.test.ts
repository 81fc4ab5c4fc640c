import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import { clusterWideSettings, differences } from '../../../node/state/differences.ts'
import { serviceConditions } from '../../../node/state/services/warnings.ts'
import { memberOf } from '../members.ts'
import { textsOf } from '../base/conditions.ts'
import { memberWith, servicesFrom } from './services/fixtures.ts'

/** Settings that the record of a node with this configuration repeats. */
function configured(changes = '', ranges = '[10.1.0.96/28]'): Record<string, string> {
  const text = `name: h1
nodeAddress: 10.0.0.1
publishedRanges: ${ranges}
services: [{ protocol: tcp, port: 80 }]
${changes}`
  return clusterWideSettings(parseConfig(text, 'c.yaml'))
}

const SAME = configured()
const SELF = memberOf('h1', { configured: SAME, software: '0.1.0+aaaaaaa' }, { self: true })
const alike = (name: string, changes: Partial<MemberRecord> = {}): Member =>
  memberOf(name, { configured: SAME, ...changes })

describe('configuration drift warnings', () => {
  const rows: [name: string, others: Member[], says: string[]][] = [
    ['no differences', [alike('h2'), alike('h3')], []],
    [
      'service health is not a difference',
      [alike('h2', { services: [{ protocol: 'tcp', port: 80, health: 'refused' }] })],
      [],
    ],
    [
      'another commit of the same version; a release has no commit, and a package has a date before it',
      ['0.1.0+bbbbbbb', '0.1.0', '0.1.0+20261220.aaaaaaa1'].map((software, i) => alike(`h${i + 2}`, { software })),
      ['h2 has commit bbbbbbb; this node has aaaaaaa'],
    ],
    ['another version', [alike('h2', { software: '0.2.0' })], ['h2 has version 0.2.0; this node has 0.1.0']],
    [
      'another configuration',
      [alike('h2', { configured: configured('policy: { tolerance: 0.2 }\ngossip: { preset: wan }', '[10.1.0.0/24]') })],
      [
        'h2 has publishedRanges 10.1.0.0/24; this node has 10.1.0.96/28',
        'h2 has gossip.preset wan; this node has lan',
        'h2 has policy.tolerance 0.2; this node has 0.05',
      ],
    ],
    [
      'a newer version that advertises more or fewer keys',
      [alike('h2', { configured: { 'gossip.preset': 'wan', later: 'x' } })],
      ['h2 has gossip.preset wan; this node has lan'],
    ],
    [
      'dead and departed nodes are ignored, suspect nodes are not',
      (['dead', 'left', 'suspect'] as const).map((status) => ({ ...alike(status, { software: '9' }), status })),
      ['suspect has version 9; this node has 0.1.0'],
    ],
    [
      'nodes with the same value share a line, largest group first',
      [alike('h2', { software: '0.3.0' }), alike('h3', { software: '0.2.0' }), alike('h4', { software: '0.2.0' })],
      ['h3, h4 have version 0.2.0; this node has 0.1.0', 'h2 has version 0.3.0; this node has 0.1.0'],
    ],
  ]
  it.each(rows)('%s', (_name, others, says) => {
    expect(textsOf([...serviceConditions([], [SELF, ...others]), ...differences([SELF, ...others], false)])).toEqual(
      says,
    )
  })

  it('policy keys are ignored while a cluster-wide policy is set', () => {
    const others = [alike('h2', { configured: configured('policy: { name: ring }') })]
    expect(textsOf(differences([SELF, ...others], false))).toEqual([
      'h2 has policy.name ring; this node has above-average',
    ])
    expect(textsOf(differences([SELF, ...others], true))).toEqual([])
  })

  it('a large cluster shows only some nodes and the most common values', () => {
    const others = Array.from({ length: 300 }, (_, i) => alike(`n${i}`, { software: i < 200 ? '2' : `3.${i}` }))
    expect(textsOf(differences([SELF, ...others], false))).toEqual([
      'n0, n1, n2, n3, n4 and 195 more have version 2; this node has 0.1.0',
      'n200 has version 3.200; this node has 0.1.0',
      'n201 has version 3.201; this node has 0.1.0',
      'n202 has version 3.202; this node has 0.1.0',
      'version also differs on n203, n204, n205, n206, n207 and 92 more',
    ])
  })

  it('a long service list shows only the services that the other side lacks', () => {
    const ports = Array.from({ length: 40 }, (_, i) => 8_000 + i)
    const all = servicesFrom([443, ...ports].map((port) => `{ protocol: tcp, port: ${port} }`).join())
    expect(textsOf(serviceConditions(all, [memberWith('h1', all), memberWith('h2', all.slice(1))]))).toEqual([
      'h2 has services only the 40 that both have; this node has tcp/443 and the 40 that both have',
    ])
  })
})

it('the order of blocks is ignored; a long list is shortened, but any change still shows', () => {
  const ranges = (from: number) => `[${Array.from({ length: 200 }, (_, i) => `10.1.${from + i}.1/32`).join(', ')}]`
  expect(configured('', '[10.2.0.0/24, 10.1.0.0/24]')).toEqual(configured('', '[10.1.0.0/24, 10.2.0.0/24]'))
  const [one, other] = [configured('', ranges(0)), configured('', ranges(1))].map((said) => said['publishedRanges']!)
  expect(one).toMatch(/^10\.1\.0\.1\/32, 10\.1\.1\.1\/32, 10\.1\.10\.1\/32 and 197 more \([0-9a-f]{8}\)$/u)
  expect(other).not.toBe(one)
})
