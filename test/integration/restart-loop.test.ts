/** A real daemon that is killed again and again is a condition on its node and on its peer. */
import { expect, it, onTestFinished } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import { logLines, startedNode, stopNode, SUPERVISED, untilStatus } from './hosts.ts'

const NAME = `loop${process.pid}`

it('three kills in a row raise restart-loop, and a requested restart ends it', async () => {
  onTestFinished(() => labDown(NAME))
  const lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, daemons: false })
  const start = (host: string) => startedNode(lab, host, { wrapper: SUPERVISED })
  const untilLoop = (host: string, isLoop: boolean) =>
    untilStatus(lab, host, ({ conditions }) => conditions.some(({ code }) => code === 'restart-loop') === isLoop)
  await start('h2')
  for (let i = 0; i < 3; i++) await stopNode(await start('h1'), 'SIGKILL')
  const daemon = await start('h1')
  for (const host of ['h1', 'h2']) await untilLoop(host, true)
  expect(logLines(lab, 'h1').filter(({ code }) => code === 'restart-loop')).toMatchObject([{ level: 'error' }])
  await stopNode(daemon)
  await start('h1')
  for (const host of ['h1', 'h2']) await untilLoop(host, false)
})
