/** Runs the simulated demo as a user does. */
import type { ChildProcess } from 'node:child_process'
import { expect, test } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { firstInCi } from '../../long.ts'
import { expectSuccess, startDemo } from './run-demo.ts'

test('passes its checks, and marks its figures', async () => {
  const text = await expectSuccess(startDemo(['--simulated']))
  expect(text).toMatch(/^Simulated cluster: .*For a real one/)
  expect(text.match(/(?:p50|by node) .*\(simulated\)/g)).toHaveLength(4)
  expect(text).toContain('What happened in the simulator')
  expect(text).toContain('its VIP failed over')

  // Each redirected connection of the second and third step got a response, failed, or was long-lived.
  const figure = (before: string) => Number(new RegExp(`${before} (\\d+)`).exec(text)![1])
  const others = figure('which redirected') - figure('via mac:') - figure('via ipip:')
  const ofOneSecond = 100 / 4
  expect(others).toBeGreaterThanOrEqual(0)
  // A SYN that is sent to h2 before the detection is redirected again.
  expect(others).toBeLessThanOrEqual(figure('lost with h2:') + figure('long-lived connections:') + ofOneSecond)
})

test.for(['--provider', '--datapath=tun'])('passes its checks with %s', { tags: 'long' }, async (flag) => {
  const text = await expectSuccess(startDemo(['--simulated', flag]))
  expect(text.includes('back through h1')).toBe(flag === '--provider')
})

firstInCi().each<[string, (child: ChildProcess) => unknown]>([
  ['Ctrl-C', (child) => child.kill('SIGINT')],
  ['a closed pipe', (child) => child.stdout!.destroy()],
])('%s ends the simulation', async (_, interrupt) => {
  const { child, output, ended } = startDemo(['--simulated'])
  await untilPasses(() => expect(output.stdout).toContain('times slower'))
  interrupt(child)
  const { code, stderr } = await ended
  expect(stderr).toMatch(/^dpr: E_LAB_INTERRUPTED: [^\n]+\n$/)
  expect(code).toBe(68)
})
