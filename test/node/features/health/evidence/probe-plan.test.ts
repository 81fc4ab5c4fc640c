import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { mustAnswer, probedBy, probersOf, targetsAt } from '../../../../../node/features/health/evidence/probe-plan.ts'
import { memberOf } from '../../../members.ts'
import { stateWith } from './states.ts'

const WEB = { protocol: 'tcp', port: 80 }

it.each([
  ['each TCP service', [WEB, { ...WEB, port: 443 }], [80, 443]],
  ['only the address of a UDP service', [{ ...WEB, protocol: 'udp' }], [0]],
  ['no service with an access list', [WEB, { ...WEB, port: 81, allow: ['192.0.2.0/24'] }], [80]],
  ['no service of another VIP', [WEB, { ...WEB, name: 'other', port: 81, vips: ['10.1.0.102'] }], [80]],
])('probes %s', (_title, services, ports) => {
  const state = stateWith(services)
  expect(targetsAt(state.addresses, state).map(({ port }) => port)).toEqual(ports)
})

it.each([
  ['the next two in the ring', memberOf('h4'), ['h4', 'h1']],
  ['alive', memberOf('h4', {}, { status: 'dead' }), ['h1', 'h2']],
  ['on the same segment', memberOf('h4', { attachments: [] }), ['h1', 'h2']],
])('the probing peers are %s', (_title, h4, names) => {
  const members = [memberOf('h1'), memberOf('h2'), memberOf('h3'), h4]
  expect(probersOf(members[2]!, members).map(({ record }) => record.name)).toEqual(names)
})

it('each node probes exactly the entry nodes that have it as a prober', async () => {
  const link = memberOf('h1').record.attachments[0]!
  const node = fc.record({ segments: fc.subarray(['a', 'b', 'c']), status: fc.constantFrom('alive', 'alive', 'dead') })
  const property = fc.property(fc.array(node, { maxLength: 9, size: 'max' }), (nodes) => {
    const members = nodes.map(({ segments, status }, i) =>
      memberOf(`h${i + 1}`, { attachments: segments.map((segment) => ({ ...link, segment })) }, { status }),
    )
    const alive = members.filter(({ status }) => status === 'alive')
    for (const own of alive) {
      const entries = alive.filter((entry) => probersOf(entry, members).includes(own))
      expect(probedBy(own, members)).toEqual(new Set(entries.map(({ record }) => record.id)))
    }
  })
  await fc.assert(property, { seed: 1 })
})

it.each([
  ['healthy', true],
  ['refused', false],
] as const)('an entry node with health %s must answer: %s', (health, expected) => {
  const state = stateWith([WEB], health)
  expect(mustAnswer(targetsAt(state.addresses, state)[0]!, state.self.member, state)).toBe(expected)
})
