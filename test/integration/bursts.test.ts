/** With the settings of `dpr init`, real nodes split a burst like a central least-connections balancer. */
import { expect, it, onTestFinished } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import { HOST_HEADER } from '../../lab/server/streams.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilEligible, untilPeersAreNear } from './hosts.ts'

const BURSTS = 5
/** Prints each burst's backend nodes. The connections of all bursts stay open, and the pauses let the pushes expire. */
const CLIENT = `import { Agent, get } from 'node:http'
import { setTimeout } from 'node:timers/promises'
for (let burst = 0; burst < ${BURSTS}; burst++) {
  await setTimeout(600 * burst)
  const names = []
  for (const host of process.argv.slice(1)) {
    const response = await new Promise((resolve) => get({ host, agent: new Agent({ keepAlive: true }) }, resolve))
    names.push(response.headers['${HOST_HEADER}'])
  }
  console.log(names.sort().join(' '))
}
process.exit()`

it('bursts through two of three nodes are split evenly', { tags: 'long' }, async () => {
  const name = uniqueName()
  onTestFinished(() => labDown(name))
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 3, encryption: 'none' } as const
  const overrides = onEveryHost(shape, { policy: { slowStartMs: 0 } })
  const lab = await labUp({ name, ...shape, overrides })
  await untilEligible(lab)
  for (const host of ['h1', 'h2']) await untilPeersAreNear(lab, host)
  const entries = ['h1', 'h2', 'h1', 'h1', 'h2', 'h1'].map((host) => lab.host(host).address)
  const { stdout, stderr } = await lab.exec('client', [
    process.execPath,
    '--input-type=module',
    '-e',
    CLIENT,
    ...entries,
  ])
  expect(stdout + stderr).toBe('h1 h1 h2 h2 h3 h3\n'.repeat(BURSTS))
})
