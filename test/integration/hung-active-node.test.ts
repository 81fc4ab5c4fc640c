/** An `active-passive` service in anycast mode, where clients keep arriving at a node whose daemon hangs. */
import { afterAll, expect, it } from 'vitest'
import { anycastOf, SERVICE_PORT } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { answerFrom, untilConverged } from './hosts.ts'
import { untilNextHops } from './routers.ts'

const HOSTS = ['h1', 'h2']
/** If both nodes accepted, each connection would be a coin toss. */
const SUCCESSOR_ANSWERS = 30
const name = uniqueName()
afterAll(() => labDown(name))

it('the hung node stops accepting before its peer starts', { tags: 'long' }, async () => {
  const keys = { services: [{ name: 'db', protocol: 'tcp', port: SERVICE_PORT, mode: 'active-passive', nodes: HOSTS }] }
  const spec = { name, segments: 1, hostsPerSegment: 2, arrivals: 'anycast', family: '4' } as const
  const lab = await labUp({ ...spec, overrides: { h1: keys, h2: keys } })
  await untilConverged(lab, HOSTS)
  await untilNextHops(lab, 2)

  const pid = lab.toJSON().hosts[0]!.daemonPid!
  process.kill(pid, 'SIGSTOP')
  const answers: string[] = []
  try {
    while (answers.filter((one) => one === 'h2').length < SUCCESSOR_ANSWERS)
      answers.push(await answerFrom(lab, anycastOf(lab.spec)[0]!, 1))
  } finally {
    process.kill(pid, 'SIGCONT')
  }
  const outcomes = answers.filter((one) => !one.includes('timed out'))
  expect(outcomes.filter((one, at) => one !== outcomes[at - 1])).toEqual(['h1', 'h2'])
})
