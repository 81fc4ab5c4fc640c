/** The clusters that `npm test` runs on every machine. test/world has the other simulations. */
import { expect, it } from 'vitest'
import { runPlan } from '../lab/world/run.ts'
import { DEFAULT_SITE } from '../lab/world/spec.ts'

it.each(['floating-vip', 'node-ip'] as const)(
  'a %s cluster loses only the connections of a dead node',
  async (mode) => {
    const { world, violations } = await runPlan({
      seed: 1,
      site: { ...DEFAULT_SITE, nodes: 3, mode, policy: 'ring' },
      steps: [{ kind: 'power-loss', node: 'h3', atMs: 0, durationMs: 3_000 }],
    })
    expect([...world.errors, ...violations.map(({ text }) => text)]).toEqual([])
    const reset = world.history.connections.filter(({ end }) => end?.how === 'reset')
    expect(reset.map(({ backend }) => backend)).toContain('h3')
  },
)
