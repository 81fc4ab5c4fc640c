import { expect, it } from 'vitest'
import { DEFAULT_SITE } from '../../lab/world/spec.ts'
import { RoleObserver } from '../../lab/world/traffic/role-observer.ts'
import { World } from '../../lab/world/world.ts'

/** Each second has one answer, as `entry>backend`. h1 is cut off until `heal`. */
it.each([
  ['clients that change sides see one move', '1>1 2>2 1>1 3>2 1>1 2>2 1>1 2>2 1>1', '12'],
  ['an entry node that flaps is counted', '1>1 2>2 2>1 2>2', '1212'],
  ['a side may follow late', '1>1 2>2 1>1 heal 1>1 2>2 1>2', '12'],
  ['a role that returns is counted', '1>1 2>2 heal 1>1 1>1 1>1 1>1 1>1', '121'],
  ['a disagreement that outlasts the partition is counted', '1>1 2>2 heal 2>2 1>1 2>2 1>1 2>2 1>1', '121'],
])('%s', async (_what, answers, holders) => {
  const world = new World(DEFAULT_SITE, 1)
  const observer = new RoleObserver(world, 'db', '10.1.0.101')
  const heal = world.topology.fabric.drop(({ from }) => from === 'h1')
  const script = async (): Promise<void> => {
    for (const answer of answers.split(' ')) {
      if (answer === 'heal') heal()
      else observer.answered(`h${answer[0]}`, `h${answer[2]}`)
      await world.scheduler.sleep(1_000)
    }
  }
  await world.scheduler.run(script(), 60_000)
  expect(world.history.moves.map(({ to }) => to[1]).join('')).toBe(holders)
})
