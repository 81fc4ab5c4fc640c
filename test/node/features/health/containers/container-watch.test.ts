import { setImmediate as turn } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { servingOf, type Fault } from '../../../../../node/features/health/checks/faults.ts'
import { CONTAINERS_MAX, ContainerTable } from '../../../../../node/features/health/containers/container-table.ts'
import { ContainerWatch } from '../../../../../node/features/health/containers/container-watch.ts'
import type { Container, ContainerEvent } from '../../../../../node/host/containers/engine.ts'
import type { Service } from '../../../../../node/state/services/service.ts'

const [HUP, QUIT, KILL, TERM] = [1, 3, 9, 15]
const labels = ['app=web']
const WEB: Service = { name: 'web', protocol: 'tcp', port: 80, ports: [{ first: 80, last: 80 }], containers: labels }
const RUNNING: Container = { id: 'a', name: 'a', labels, status: 'running', startedAt: 'first' }
const STOPPING = 'refused: container a is being stopped'

/** A watch on a fake engine and a fake clock. */
class Site {
  containers = new Map<string, Container>()
  error: Error | undefined
  isPodman = false
  isTested = true
  passes = false
  /** The containers whose inspection fails, after `failureMs`. */
  broken: string[] = []
  failureMs = 0
  rechecks = 0
  requests = 0
  readonly calls: string[] = []
  #nowMs = 0
  #faults: readonly Fault[] = []
  #onEvent: ((event: ContainerEvent) => void) | undefined
  readonly watch = new ContainerWatch({
    open: async (socket) => {
      this.calls.push(`open ${socket}`)
      return {
        ping: () => this.#respond({ isPodman: this.isPodman }),
        subscribe: async (onEvent) => void (this.#onEvent = await this.#respond(onEvent)),
        list: async (_labels, each) => (await this.#respond(this.containers)).forEach(each),
        inspect: async (id) => {
          if (!this.broken.includes(id)) return this.#respond(this.containers.get(id))
          this.#nowMs += this.failureMs
          throw new Error('no inspection')
        },
        close: () => this.calls.push('close'),
      }
    },
    nowMs: () => this.#nowMs,
    recheck: () => this.rechecks++,
    isTested: () => this.isTested,
    passes: () => this.passes,
    hasHealthyPeer: () => true,
    report: (faults) => (this.#faults = faults),
  })

  static async with(containers: Partial<Container>[], service: Partial<Service> = {}): Promise<Site> {
    const site = new Site()
    for (const one of containers) site.set(one)
    site.watch.update([{ ...WEB, ...service }])
    await site.watch.first()
    return site
  }

  get verdict(): string {
    const health = servingOf([WEB], ['192.0.2.1'], [], this.#faults).health.get('web')
    return health === undefined ? 'serves' : `${health}: ${this.#faults[0]!.why}`
  }

  set({ id = 'a', ...changed }: Partial<Container>): this {
    this.containers.set(id, { ...RUNNING, ...this.containers.get(id), id, name: id, ...changed })
    return this
  }

  emit(action: string, signal?: number): this {
    this.#onEvent!({ id: 'a', labels, action, signal })
    return this
  }

  async after(ms = 500): Promise<string> {
    for (const endMs = this.#nowMs + ms; this.#nowMs < endMs; this.#nowMs += 100) {
      this.watch.tick()
      await turn()
    }
    return this.verdict
  }

  async #respond<T>(value: T): Promise<T> {
    this.requests++
    if (this.error) throw this.error
    return value
  }
}

const stopped = (count: number) => Array.from({ length: count }, (_, at) => ({ id: `c${at}`, status: 'exited' }))

test.each<[string, Partial<Container>[], string]>([
  ['no HEALTHCHECK', [{}], 'serves'],
  ['a HEALTHCHECK without a result', [{ health: 'starting' }], 'refused: container a is starting'],
  ['a failed HEALTHCHECK', [{ health: 'unhealthy' }], 'failing: container a fails its HEALTHCHECK'],
  ['a pause', [{ status: 'paused' }], 'refused: container a is paused'],
  ['a restart loop', [{ status: 'restarting' }], 'refused: container a has exited and is restarting'],
  ['one healthy replica of 500', [...stopped(499), { health: 'healthy' }], 'serves'],
  [
    'a one-off container',
    [...stopped(1), { labels: [...labels, 'com.docker.compose.oneoff=True'] }],
    'refused: container c0 is not running',
  ],
])('the first list finds %s', async (_title, containers, verdict) => {
  expect((await Site.with(containers)).verdict).toBe(verdict)
})

test.each([
  [TERM, undefined, STOPPING],
  [KILL, QUIT, STOPPING],
  [QUIT, QUIT, STOPPING],
  [QUIT, undefined, 'serves'],
  [HUP, QUIT, 'serves'],
  [undefined, undefined, 'serves'],
])('signal %s with the stop signal %s is judged before the next tick', async (signal, stopSignal, verdict) => {
  const site = await Site.with([{ stopSignal }])
  await site.after()
  expect(site.emit('kill', signal).verdict).toBe(verdict)
})

test('a stop outlasts a late health event, a reload and a reconnect, and ends five minutes after its timeout', async () => {
  const site = await Site.with([{ health: 'healthy', stopTimeoutMs: 30_000 }])
  expect(await site.emit('kill', TERM).emit('health_status').after()).toBe(STOPPING)
  site.watch.update([{ ...WEB, containers: 'app=web' }])
  site.error = new Error('away')
  expect(await site.after(5_000)).toBe(STOPPING)
  site.error = undefined
  expect(await site.after(25_000)).toBe(STOPPING)
  site.passes = true
  expect(await site.after(2_000)).toBe('failing: container a still runs after its stop signal')
  expect(await site.after(300_000)).toBe('serves')
})

test('a stop ends with a start that happened while the engine was away', async () => {
  const site = await Site.with([{ stopTimeoutMs: 60_000 }])
  site.error = new Error('away')
  await site.emit('kill', TERM).emit('die').after()
  site.set({ startedAt: 'second' }).error = undefined
  expect(await site.after(3_000)).toBe('serves')
})

test('panic mode may use a starting container after new checks, but never one that was seen to exit', async () => {
  const site = Object.assign(await Site.with([{}]), { passes: true })
  expect(await site.set({ status: 'exited' }).emit('die').after(20_000)).toMatch(/^refused/u)
  site.isTested = false
  expect(await site.set({ status: 'running', health: 'starting' }).emit('start').after()).toMatch(/^refused/u)
  site.isTested = true
  expect(await site.after()).toBe('failing: container a is starting')
})

test('a container that cannot be inspected does not hide the others', async () => {
  const site = Object.assign(await Site.with([{ status: 'paused' }]), { broken: ['b'] })
  expect(await site.set({ id: 'b' }).after(61_000)).toBe('refused: container a is paused')
  expect(await site.set({ status: 'exited' }).emit('die').after()).toBe('serves')
  expect(site.watch.conditions[0]!.text).toContain('container b cannot be inspected')
  site.broken = []
  expect([await site.after(3_000), site.watch.conditions]).toEqual(['serves', []])
})

test('an engine whose inspections all hang is unavailable', async () => {
  const site = Object.assign(await Site.with(stopped(3)), { broken: ['c0', 'c1', 'c2'], failureMs: 5_000 })
  await site.after(61_000)
  expect(site.watch.conditions[0]!.text).toContain('cannot follow Docker or Podman (no inspection)')
})

test('even an instant restart needs new check results', async () => {
  const site = await Site.with([{}])
  site.isTested = false
  site.set({ startedAt: 'second' }).emit('kill', TERM).emit('die').emit('start')
  expect(await site.after(5_000)).toMatch(/^refused: .* awaits a new health check/u)
  site.isTested = true
  expect([await site.after(), site.rechecks]).toEqual(['serves', 1])
})

test('names the container that stopped last', async () => {
  const site = await Site.with([{}, ...stopped(2)])
  expect(await site.set({ status: 'exited' }).emit('die').after()).toBe('refused: container a is not running')
})

test('an inspection that an event has overtaken is discarded', () => {
  const table = Object.assign(new ContainerTable(), { selectors: [labels] })
  table.listed(RUNNING)
  table.inspecting('a')(RUNNING)
  const apply = table.inspecting('a')
  table.observe({ id: 'a', labels, action: 'die' }, 0)
  apply(RUNNING)
  expect([table.best(labels, 0)?.phase, ...table.stale]).toEqual(['stopped', 'a'])
})

test('the checks decide while the engine is away, and a new list afterwards', async () => {
  const site = await Site.with([{ health: 'unhealthy' }])
  site.error = new Error('away')
  expect(await site.after(3_000)).toBe('serves')
  expect(site.watch.conditions).toMatchObject([{ code: 'docker-unavailable' }])
  site.containers.clear()
  site.set({ id: 'b', status: 'paused' }).error = undefined
  expect([await site.after(3_000), site.watch.conditions]).toEqual(['refused: container b is paused', []])
})

test('a reconnect does not interrupt a serving node', async () => {
  const site = await Site.with([{}])
  for (site.error of [new Error('away'), undefined]) await site.after(3_000)
  expect([site.verdict, site.rechecks]).toEqual(['serves', 0])
})

test("finds Podman's stop without an event", async () => {
  const site = Object.assign(await Site.with([{}]), { isPodman: true })
  await site.after(3_000)
  expect(await site.set({ status: 'stopping' }).after()).toBe(STOPPING)
})

test.each<[Partial<Service>, string]>([
  [{}, 'failing: no container matches app=wbe'],
  [{ mode: 'single-primary' }, 'serves'],
])('a mistyped label leaves %j usable, and gets suggestions', async (keys, verdict) => {
  const site = await Site.with([{ id: 'b', labels: ['app=postgres', 'auth=secret'] }, {}], {
    ...keys,
    containers: 'app=wbe',
  })
  expect(site.verdict).toBe(verdict)
  expect(site.watch.conditions[0]!.text).toMatch(/Existing labels: app=web, app=postgres\.$/u)
})

test('a removed container counts as unmatched only if none replaces it', async () => {
  const site = await Site.with([{}])
  site.containers.clear()
  expect([await site.emit('destroy').after(), site.watch.conditions]).toEqual([
    'refused: no container matches app=web',
    [],
  ])
  await site.after(10_000)
  expect(site.watch.conditions).toMatchObject([{ code: 'container-unmatched' }])
})

test('too many containers leave the decision to the checks', async () => {
  const site = await Site.with(stopped(CONTAINERS_MAX + 1))
  expect(site.verdict).toBe('serves')
  expect(site.watch.conditions[0]!.text).toContain('more than 2048 containers match')
})

test('a flood of events causes one request', async () => {
  const site = Object.assign(await Site.with([{}]), { requests: 0 })
  for (let count = 0; count < 10_000; count++) site.emit('health_status')
  expect([await site.after(), site.requests]).toEqual(['serves', 1])
})

test('the engine is open only while a service has containers', async () => {
  const site = new Site()
  const steps = [
    [undefined, '/a'],
    [labels, '/b'],
    ['app=other', '/b'],
    [labels, '/c'],
    [undefined, '/c'],
  ] as const
  for (const [containers, socket] of steps) {
    site.watch.update([{ ...WEB, containers }], socket)
    await site.after()
  }
  expect([site.verdict, ...site.calls]).toEqual(['serves', 'open /b', 'open /c', 'close', 'close'])
})
