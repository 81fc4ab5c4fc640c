import { expect, test } from 'vitest'
import { UndoList } from '../../../node/daemon/undo-list.ts'
import { createLogger } from '../../../node/base/log.ts'

function listWithLog(stepMsMax?: number): { list: UndoList; lines: string[] } {
  const lines: string[] = []
  const log = createLogger({ level: 'info', format: 'json' }, { write: (line) => lines.push(line) })
  return { list: new UndoList(log, stepMsMax), lines }
}

test('runs each step once in reverse order, and a second call does nothing', async () => {
  const { list, lines } = listWithLog()
  const done: string[] = []
  for (const what of ['lock', 'gossip', 'host']) list.add(what, () => void done.push(what))
  expect(await list.undoAll()).toEqual([])
  expect(await list.undoAll()).toEqual([])
  expect(done).toEqual(['host', 'gossip', 'lock'])
  expect(lines).toEqual([])
})

test('on a restart, runs the steps that forwarding depends on last', async () => {
  for (const [exit, order] of [
    ['restart', ['gossip', 'lock', 'engine', 'maps']],
    ['stop', ['gossip', 'engine', 'maps', 'lock']],
  ] as const) {
    const { list } = listWithLog()
    const done: string[] = []
    const step = (what: string) => () => void done.push(what)
    list.add('lock', step('lock'))
    for (const what of ['maps', 'engine']) list.add(what, step(what), step(what), true)
    list.add('gossip', step('gossip'))
    await list.undoAll(exit)
    expect(done, exit).toEqual(order)
  }
})

test('retries a failed step once; a persistent failure is logged and does not stop the other steps', async () => {
  const { list, lines } = listWithLog()
  const attempts = { first: 0, wounded: 0, hopeless: 0 }
  const failure = new Error('no way')
  list.add('first', () => void attempts.first++)
  list.add('wounded', async () => {
    if (attempts.wounded++ === 0) throw new Error('hit by a signal')
  })
  list.add('hopeless', () => {
    attempts.hopeless++
    throw failure
  })
  expect(await list.undoAll()).toEqual([failure])
  expect(attempts).toEqual({ first: 1, wounded: 2, hopeless: 2 })
  expect(await list.undoAll(), 'whoever asks later hears of it too').toEqual([failure])
  expect(lines.map((line) => JSON.parse(line) as { event: string; what: string })).toMatchObject([
    { event: 'undo-failed', what: 'hopeless' },
  ])
})

test('a hung step is logged, is not retried, and does not stop the other steps', async () => {
  const { list, lines } = listWithLog(20)
  const attempts = { first: 0, hanging: 0 }
  list.add('first', () => void attempts.first++)
  list.add('hanging', () => {
    attempts.hanging++
    return new Promise(() => {})
  })
  const told = { code: 'E_INTERNAL', message: 'cleanup step "hanging" timed out after 20 ms' }
  expect(await list.undoAll()).toMatchObject([told])
  expect(attempts).toEqual({ first: 1, hanging: 1 })
  expect(lines).toHaveLength(1)
})
