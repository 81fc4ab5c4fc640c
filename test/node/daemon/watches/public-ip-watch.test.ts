/** Public IP discovery without `reachedAt`: when a node queries its peers, and how it uses the responses. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { PublicIpWatch } from '../../../../node/daemon/watches/public-ip-watch.ts'
import { Reloader } from '../../../../node/daemon/reload/reload.ts'
import { EventLog } from '../../../../node/base/event-log.ts'
import { createLogger } from '../../../../node/base/log.ts'
import { readReach } from '../../../../node/features/members/reached-at.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import { earlyLinuxHost } from '../../../../node/host/linux/early-host.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { FakeMembership } from '../../fake-membership.ts'
import { memberOf } from '../../members.ts'

const [PUBLIC, MOVED, PRIVATE] = ['203.0.113.1', '203.0.113.2', '10.0.0.2']
const SELF = memberOf('h1', {}, { self: true })
const log = createLogger({ level: 'silent', format: 'json' })

let stateDirectory: string
let membership: FakeMembership
let warnings: Warnings
let eventLog: EventLog
let passedOn: number

beforeEach(() => {
  vi.useFakeTimers()
  stateDirectory = scratchDirectory('reach')
  membership = new FakeMembership([SELF])
  warnings = new Warnings()
  eventLog = new EventLog({ log, now: Date.now })
  passedOn = 0
})
afterEach(() => {
  vi.useRealTimers()
})

function watchOf(changes: object = {}): { watch: PublicIpWatch; reloader: Reloader } {
  const tree = { name: 'h1', nodeAddress: PRIVATE, publishNodeAddress: true, publishedRanges: [], encryption: 'all' }
  const services = [{ protocol: 'tcp', port: 80 }]
  const config = parseConfig(JSON.stringify({ ...tree, services, stateDirectory, ...changes }), 'c.yaml')
  const reloader = new Reloader(earlyLinuxHost(), config, () => config, log)
  return {
    reloader,
    watch: new PublicIpWatch({
      files: linuxFiles,
      membership,
      seeds: () => [],
      reloader,
      eventLog,
      log,
      warnings,
      now: Date.now,
    }),
  }
}

/** Lets these other members live, and see this host at these addresses. */
function others(seen: Record<string, string>): void {
  membership.change([SELF, ...Object.keys(seen).map((name) => memberOf(name))])
  for (const [name, address] of Object.entries(seen)) {
    membership.asks.prepare(`id-${name}`, 'reached-at', () => Buffer.from(JSON.stringify({ address, answers: true })))
  }
}

/** Passes time, and looks once a second, as the daemon does. */
async function pass(watch: PublicIpWatch, seconds: number): Promise<void> {
  for (let i = 0; i < seconds; i++) {
    watch.poll(() => passedOn)
    await vi.advanceTimersByTimeAsync(1_000)
    // Waits for the directory's earlier writes, which take real time.
    await linuxFiles.remove(`${stateDirectory}/none`)
  }
}

const told = (): string[] => eventLog.list().map(({ type, why }) => `${type}: ${why}`)

test('the first node learns its public IP when the second joins, saves it, and detects a change', async () => {
  const { watch, reloader } = watchOf()
  await pass(watch, 60)
  expect([membership.asks.asked, reloader.isReachLearned]).toEqual([[], false])
  others({ h2: PUBLIC })
  await pass(watch, 1)
  expect([reloader.config.reachedAt, readReach(linuxFiles, reloader.config)]).toEqual([PUBLIC, PUBLIC])
  others({ h2: MOVED, h3: MOVED })
  await pass(watch, 130)
  expect([reloader.config.reachedAt, readReach(linuxFiles, reloader.config)]).toEqual([MOVED, MOVED])
  expect(membership.asks.asked.length).toBeLessThan(6)
  others({ h2: MOVED, h3: PUBLIC })
  await pass(watch, 130)
  expect(reloader.config.reachedAt).toBe(MOVED)
  others({ h2: PRIVATE, h3: PRIVATE })
  await pass(watch, 300)
  expect(reloader.config.reachedAt, 'peers in the private network cannot see the public IP').toBe(MOVED)
  const moves = [`${PUBLIC} instead of ${PRIVATE}`, `${MOVED} instead of ${PUBLIC}`]
  expect(told()).toEqual(moves.map((move) => `reached-at: peers reach this host at ${move}`))
})

test('an address change waits for redirected connections to finish', async () => {
  const { watch, reloader } = watchOf()
  others({ h2: PUBLIC })
  passedOn = 1
  await pass(watch, 10)
  expect([reloader.config.reachedAt, warnings.texts]).toEqual([
    undefined,
    [`peers now reach this host at ${PUBLIC}; the new address takes effect once no redirected connections remain`],
  ])
  passedOn = 0
  await pass(watch, 5)
  expect([reloader.config.reachedAt, warnings.texts]).toEqual([PUBLIC, []])
})

test('startup waits at most three seconds for peers', async () => {
  const { watch, reloader } = watchOf()
  const first = watch.first(new AbortController().signal)
  await vi.advanceTimersByTimeAsync(1_000)
  others({ h2: PUBLIC, h3: PUBLIC })
  await vi.advanceTimersByTimeAsync(100)
  await first
  expect(reloader.config.reachedAt).toBe(PUBLIC)
  const alone = watchOf()
  others({})
  const unanswered = alone.watch.first(new AbortController().signal)
  await vi.advanceTimersByTimeAsync(3_100)
  await unanswered
  expect(alone.reloader.isReachLearned).toBe(false)
})

test('startup collects responses from peers that appear one by one and respond only once', async () => {
  const { watch, reloader } = watchOf()
  others({ h2: PUBLIC })
  membership.asks.prepare('id-h2', 'reached-at', () => {
    others({ h2: PUBLIC, h3: PUBLIC })
    membership.asks.prepare('id-h2', 'reached-at', () => {
      throw new Error('it is asked too often')
    })
    return Buffer.from(JSON.stringify({ address: PUBLIC, answers: true }))
  })
  // The clock stands still: without an answer only this ends it.
  await watch.first(AbortSignal.timeout(300_000))
  expect(reloader.config.reachedAt).toBe(PUBLIC)
})

test('a single peer among several is not trusted, even if the others do not know the address', async () => {
  const { watch, reloader } = watchOf()
  others({ h2: MOVED, h3: PUBLIC })
  for (const status of ['alive', 'suspect'] as const) {
    membership.change([SELF, memberOf('h2'), memberOf('h3', {}, { status })])
    membership.asks.prepare('id-h3', 'reached-at', () => {
      throw new Error('its version does not know this question')
    })
    await pass(watch, 130)
    expect(reloader.isReachLearned).toBe(false)
  }
})

test.each([
  ['reachedAt is configured', { reachedAt: MOVED }, MOVED],
  ['clients connect to VIPs', { publishNodeAddress: false, publishedRanges: ['192.0.2.0/24'] }, undefined],
])('no peer is queried if %s', async (_, changes, reachedAt) => {
  const { watch, reloader } = watchOf(changes)
  others({ h2: PUBLIC })
  await watch.first(new AbortController().signal)
  await pass(watch, 10)
  expect([membership.asks.asked, reloader.config.reachedAt]).toEqual([[], reachedAt])
  expect(existsSync(join(stateDirectory, 'reached-at.json'))).toBe(false)
})

test('a node whose tunnels cannot cross NAT warns with a remedy', async () => {
  const { watch, reloader } = watchOf({ encryption: 'none', tunnels: 'ip' })
  others({ h2: PUBLIC })
  await pass(watch, 3)
  expect(reloader.config.reachedAt).toBeUndefined()
  expect(warnings.texts).toEqual([
    `peers reach this host through NAT at ${PUBLIC}, where IPIP tunnels do not work: set encryption: all or tunnels: udp on every node`,
  ])
})
