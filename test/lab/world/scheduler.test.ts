/** In virtual time, timers belong to the simulated process that created them. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { Scheduler, SimulatedProcess } from '../../../lab/world/time/scheduler.ts'
import { installVirtualTime } from '../../../lab/world/time/virtual-time.ts'

it.each<[string, ('stall' | 'exit')[], number[]]>([
  ['fire on time', [], [110, 210, 310, 410]],
  ['stall with their process, and do not catch up', ['stall'], [110, 350, 450]],
  ['die with their process', ['exit'], [110]],
  ['die with their stalled process', ['stall', 'exit'], [110]],
])('timers %s', async (_, faults, expected) => {
  const scheduler = new Scheduler()
  const [victim, other] = [0, 1].map(() => {
    const process = new SimulatedProcess(scheduler)
    const fired: number[] = []
    // The owner must be known even after a promise.
    process.post(() => void sleep(10).then(() => setInterval(() => fired.push(performance.now()), 100)))
    return { process, fired }
  })
  for (const fault of faults) scheduler.after(150, () => victim!.process[fault]())
  scheduler.after(350, () => victim!.process.resume())
  const restore = installVirtualTime(scheduler, () => 0)
  await scheduler.run(scheduler.sleep(500), 1_000).finally(restore)
  expect([victim!.fired, other!.fired]).toEqual([expected, [110, 210, 310, 410]])
})

it('a task that is canceled during a stall does not run afterwards', async () => {
  const scheduler = new Scheduler()
  const process = new SimulatedProcess(scheduler)
  const ran: string[] = []
  const [cancel] = ['canceled', 'kept'].map((name) => process.post(() => ran.push(name), 10))
  process.stall()
  scheduler.after(20, cancel!)
  scheduler.after(30, () => process.resume())
  await scheduler.run(scheduler.sleep(50), 100)
  expect(ran).toEqual(['kept'])
})

it('a script that waits forever fails', async () => {
  await expect(new Scheduler().run(new Promise(() => undefined), 5_000)).rejects.toThrow('after 5 virtual seconds')
})
