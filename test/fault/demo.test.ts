/** Runs the real demo. It is not among the parallel kernel tests, because on a saturated machine every node is slow. */
import { expect, test } from 'vitest'
import { expectSuccess, startDemo } from '../lab/demo/run-demo.ts'
import { uniqueName } from '../lab/labs.ts'

test('with all privileges, the demo runs a real cluster', async () => {
  const text = await expectSuccess(startDemo(['--name', uniqueName()]))
  expect(text).toMatch(/^Real cluster/)
  expect(text).not.toContain('simulated')
})
