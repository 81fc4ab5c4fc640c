/** `dpr events`: output, requests and errors for invalid input. */
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { createControlServer } from '../../node/host/http/control-server.ts'
import { EventLog } from '../../node/base/event-log.ts'
import type { HttpServer } from '../../node/host/servers.ts'
import { EventQueries } from '../../node/interfaces/api/event-queries.ts'
import { status } from '../node/interfaces/api/control-fixtures.ts'
import { temporaryDirectory } from '../temporary.ts'
import { runDpr } from './run-dpr.ts'
import { queryRoutes } from '../../node/interfaces/api/routes.ts'
import { renderEvent, renderEvents } from '../../cli/commands/events.ts'

const AT = new Date(2026, 10, 23, 4, 2, 24, 123).getTime()
const CLAIMED: EventJson = {
  seq: 7,
  at: AT,
  ageMs: 10,
  type: 'claimed',
  member: null,
  address: '10.1.0.101',
  epoch: 4,
  why: 'h2, who announced it, is dead',
}

test('a table, oldest first', () => {
  const dead = { ...CLAIMED, type: 'member-dead', member: 'h2', address: null, epoch: null, why: 'silent' }
  expect(renderEvents([dead, CLAIMED]).split('\n')).toEqual([
    'TIME                     EVENT        MEMBER  ADDRESS     EPOCH  DETAILS',
    '2026-11-23 04:02:24.123  member-dead  h2      -               -  silent',
    '2026-11-23 04:02:24.123  claimed      -       10.1.0.101      4  h2, who announced it, is dead',
  ])
  expect(renderEvents([])).toBe('no events')
  expect(renderEvents([], 80, '10s')).toBe('no events in the last 10s')
  expect(renderEvent(CLAIMED)).toMatch(/^2026-11-23 04:02:24\.123 {2}claimed +- +10\.1\.0\.101 +4 +h2, who/)
})

describe('the command', () => {
  const dir = temporaryDirectory('events')
  let server: HttpServer
  const eventLog = new EventLog({ log: undefined as never, now: () => performance.now() })

  beforeAll(async () => {
    const socketPath = join(dir, 'control.sock')
    server = createControlServer(
      socketPath,
      queryRoutes({ peers: () => [], status, events: new EventQueries(eventLog) }),
    )
    await server.start()
    eventLog.note({ type: 'path', member: 'h3', why: 'mac: it answers' })
  })
  afterAll(() => server.stop())

  const events = (...flags: string[]) => runDpr(['events', '--socket', join(dir, 'control.sock'), ...flags])

  test('prints events as a table and as JSON', async () => {
    const [people, programs] = await Promise.all([events('--since', '1h'), events('--json')])
    expect(people).toMatchObject({ exitCode: 0, stdout: expect.stringMatching(/path +h3 +- +- +mac: it answers/) })
    expect(JSON.parse(programs.stdout)).toMatchObject([{ seq: 1, type: 'path', member: 'h3' }])
  })

  test.each([
    [['--since', '10'], /--since is "10".*use a duration with a unit/],
    [['--until', '10s'], /--until/],
  ])('%j: reports the expected format', async (flags, message) => {
    const { exitCode, stderr } = await events(...flags)
    expect([exitCode, stderr[0]]).toEqual([2, expect.stringMatching(message)])
  })
})
