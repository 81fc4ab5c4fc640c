/** An outage in the log of a real daemon. test/world/conditions.test.ts has the other kinds of outages. */
import { afterAll, expect, test } from 'vitest'
import { SERVICE_PORT } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { answerFrom, logLines, sh, untilConverged } from './hosts.ts'

const name = uniqueName()
afterAll(() => labDown(name))

test('the survivor logs that a service has lost its only node, and the end, without a status request', async () => {
  const keys = { services: [{ name: 'shop', protocol: 'tcp', port: SERVICE_PORT, nodes: ['h2'] }] }
  const lab = await labUp({ name, segments: 1, hostsPerSegment: 2, overrides: { h1: keys, h2: keys } })
  await untilConverged(lab, ['h1', 'h2'])
  const lines = () => logLines(lab, 'h1').filter((line) => line['subject'] === 'shop')
  const unknown = { level: 'warn', event: 'condition-raised', code: 'service-unknown' }
  const start = { level: 'error', event: 'condition-raised', code: 'service-down', severity: 'critical' }

  await sh(lab, 'switch', 'ip link set h2 down')
  await untilPasses(async () => expect(lines()).toMatchObject([unknown]))
  await untilPasses(async () => {
    await answerFrom(lab, lab.hosts[0]!.published[0]!, 1).catch(() => undefined)
    expect(lines()).toContainEqual(expect.objectContaining(start))
  })
  expect(await sh(lab, 'h1', 'dpr events')).toContain('service-down: shop')

  await sh(lab, 'switch', 'ip link set h2 up')
  const end = { level: 'info', event: 'condition-cleared', code: 'service-down' }
  await untilPasses(async () => expect(lines()).toContainEqual(expect.objectContaining(end)))
})
