/** Tests the commands generated from a lab specification, without running them. */
import { describe, expect, test } from 'vitest'
import { labSpec } from '../../lab/spec.ts'
import { belongsTo, namespacesOf, topologyPlan } from '../../lab/topology.ts'

const plan = topologyPlan(labSpec({ name: 'x' }))

describe('the plan', () => {
  test('creates each link with both ends inside namespaces of this lab', () => {
    const own = new Set(namespacesOf(labSpec({ name: 'x' })))
    expect(plan.links).toHaveLength(1 + 2 + 4)
    for (const line of plan.links) {
      const named = [...line.matchAll(/netns (\S+)/g)].map((match) => match[1]!)
      expect(named).toHaveLength(2)
      for (const namespace of named) expect(own).toContain(namespace)
    }
  })

  test('disables IPv6 everywhere', () => {
    for (const { sysctls } of plan.inside) expect(sysctls).toContain('net.ipv6.conf.all.disable_ipv6=1')
  })

  test('rate-limits a host in both directions, and only when configured', () => {
    expect(plan.inside.flatMap(({ tc }) => tc)).toEqual([])
    const limited = topologyPlan(labSpec({ name: 'x', linkMbit: 100, segments: 1 }))
    expect(limited.inside.flatMap(({ namespace, tc }) => tc.map((line) => `${namespace}: ${line}`))).toEqual(
      ['dpr-x-switch: qdisc add dev h1', 'dpr-x-switch: qdisc add dev h2', 'dpr-x-h1: qdisc add dev eth0']
        .concat('dpr-x-h2: qdisc add dev eth0')
        .map((line) => `${line} root tbf rate 100mbit burst 256kb latency 50ms`),
    )
  })
})

describe('namespace ownership', () => {
  const rows: [string, string, boolean][] = [
    ['a host', 'dpr-x-h1', true],
    ['a helper', 'dpr-x-router', true],
    ['another lab', 'dpr-y-h1', false],
    ['a lab whose name begins with this one', 'dpr-x-y-h1', false],
    ['a lab named like a host of this one', 'dpr-x-h1-h1', false],
    ['something else', 'h1', false],
  ]
  test.each(rows)('%s: %s', (_, namespace, expected) => {
    expect(belongsTo('x', namespace)).toBe(expected)
  })
})
