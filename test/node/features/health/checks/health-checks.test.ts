/** Which health checks exist and when they run, in virtual time with scripted results. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import {
  addressesToCheck,
  afterResult,
  HealthChecks,
  untested,
  type CheckedService,
  type CheckState,
  type HealthChange,
} from '../../../../../node/features/health/checks/health-checks.ts'
import { IdleServices } from '../../../../../node/features/health/checks/idle-services.ts'
import type { CheckSpec, CheckResult } from '../../../../../node/host/checks/check-basics.ts'
import type { AddressesOf } from '../../../../../node/features/health/checks/service-addresses.ts'

const P1 = '10.1.0.101'
const P2 = '10.1.0.102'
const P6 = '2001:db8::101'
const SPEC: CheckSpec = {
  type: 'http',
  path: '/',
  intervalMs: 1_000,
  timeoutMs: 500,
  rise: 2,
  fall: 2,
  insecure: false,
}
const WEB: CheckedService = { protocol: 'tcp', port: 80, check: SPEC }
const TLS: CheckedService = { protocol: 'tcp', port: 8443, check: { ...SPEC, type: 'tcp' } }
const DNS: CheckedService = { protocol: 'udp', port: 53 }
const TICK_MS = 100

const lookups = new WeakMap<readonly string[], AddressesOf>()

class Host {
  nowMs = 0
  announced: readonly string[] = [P1]
  accepted: readonly string[] = [P1]
  /** Addresses on which nobody listens. */
  unserved: readonly string[] = []
  /** Results by port; a server without an answer hangs. */
  answers = new Map<number, CheckResult>([
    [80, { outcome: 'passed' }],
    [8443, { outcome: 'passed' }],
  ])
  runs: { atMs: number; target: string; aborted: boolean }[] = []
  hanging = 0
  changes: HealthChange[] = []
  readonly checks: HealthChecks
  readonly #waiting: ((result: CheckResult) => void)[] = []

  constructor(services: CheckedService[], seed = 'h1') {
    this.checks = new HealthChecks({
      services,
      seed,
      run: (_spec, address, { port }, signal) => this.#run(address, port, signal),
      onChange: (change) => this.changes.push(change),
    })
  }

  #run(address: string, port: number, signal: AbortSignal): Promise<CheckResult> {
    const run = { atMs: this.nowMs, target: `${address}:${port}`, aborted: false }
    signal.addEventListener('abort', () => (run.aborted = true))
    this.runs.push(run)
    const refused: CheckResult = { outcome: 'refused', why: 'connection refused' }
    const answer = this.unserved.includes(address) ? refused : this.answers.get(port)
    if (answer !== undefined) return Promise.resolve(answer)
    this.hanging++
    return new Promise((resolve) => {
      this.#waiting.push((result) => {
        this.hanging--
        resolve(result)
      })
    })
  }

  #addressesOf(): AddressesOf {
    const { accepted } = this
    if (!lookups.has(accepted)) lookups.set(accepted, () => accepted)
    return lookups.get(accepted)!
  }

  endWaiting(result: CheckResult): void {
    for (const end of this.#waiting.splice(0)) end(result)
  }

  async pass(ms: number): Promise<void> {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs; this.nowMs += TICK_MS) {
      this.checks.tick(this.nowMs, this.announced, this.#addressesOf())
      // Results are promises: let them arrive before time goes on.
      for (let turn = 0; turn < 5; turn++) await Promise.resolve()
    }
  }
}

describe('an implied check that has never passed', () => {
  it.each<[string, CheckSpec['type'], CheckResult, runs: number]>([
    ['another protocol', 'web', { outcome: 'passed', response: { status: 'not-http' } }, 3],
    ['a web server that does not respond', 'web', { outcome: 'failed', why: 'timeout', isTimeout: true }, 3],
    ['a DNS server that does not respond', 'dns', { outcome: 'failed', why: 'timeout', isTimeout: true }, 3],
    ['an error page', 'web', { outcome: 'failed', why: 'status 503' }, 120],
    ['a firewall that rejects', 'tcp', { outcome: 'refused', why: 'connection refused' }, 120],
    ['a firewall that drops', 'tcp', { outcome: 'unknown', why: 'EPERM' }, 120],
  ])('is ignored, and spares the server, with %s', async (_, type, result, runs) => {
    const host = new Host([{ ...WEB, check: { ...SPEC, type, implied: { hasRoles: false } } }])
    host.answers.set(80, result)
    await host.pass(120_000)
    expect(host.runs.length / runs).toBeCloseTo(1, 1)
    expect(host.checks.states()).toMatchObject([{ health: 'healthy', tested: true, isIgnored: true }])
    expect(host.changes).toEqual([])
  })
})

describe('checks', () => {
  it('of a thousand services use two addresses each', async () => {
    const host = new Host(Array.from({ length: 1_000 }, (_, i) => ({ ...WEB, name: `web${i}` })))
    host.accepted = Array.from({ length: 250 }, (_, i) => `10.2.0.${i + 1}`)
    host.announced = host.accepted.slice(0, 50)
    await host.pass(TICK_MS)
    expect(host.checks.states()).toHaveLength(2_000)
  })

  it('run a program for one address of each family', async () => {
    const host = new Host([{ ...WEB, check: { ...SPEC, type: 'program' } }])
    host.announced = [P2]
    host.accepted = [P1, P2, P6]
    await host.pass(TICK_MS)
    expect(host.runs.map(({ target }) => target)).toEqual([`${P2}:80`, `${P6}:80`])
  })

  it.each<[CheckedService, Partial<CheckSpec>, number]>([
    [WEB, {}, 1],
    [WEB, { port: 80 }, 1],
    [WEB, { port: 81 }, 0],
    [WEB, { type: 'program' }, 0],
    [DNS, { type: 'udp' }, 1],
    [DNS, { type: 'tcp', port: 53 }, 0],
  ])('replace the listener scan only if they reach the service port (%#)', async (service, spec, count) => {
    const host = new Host([{ ...service, check: { ...SPEC, ...spec } }])
    await host.pass(TICK_MS)
    expect(host.checks.servicePortStates(`${service.protocol}/${service.port}`)).toHaveLength(count)
  })

  it('run immediately and then at a jittered interval that differs between nodes', async () => {
    const [one, other] = [new Host([WEB]), new Host([WEB], 'h2')]
    await one.pass(100_000)
    await other.pass(100_000)
    expect(one.runs[0]!.atMs).toBe(0)
    const gaps = one.runs.slice(1).map(({ atMs }, i) => atMs - one.runs[i]!.atMs)
    // Checks wait 900 to 1,100 ms, seen by ticks of 100 ms.
    expect(Math.min(...gaps)).toBeGreaterThanOrEqual(900)
    expect(Math.max(...gaps)).toBeLessThanOrEqual(1_200)
    expect(new Set(gaps).size).toBeGreaterThan(1)
    expect(one.runs.length).toBeGreaterThan(85)
    expect(one.runs.map(({ atMs }) => atMs)).not.toEqual(other.runs.map(({ atMs }) => atMs))
  })

  it.each<[Partial<CheckSpec>, string[]]>([
    [{}, [P1]],
    [{ intervalMs: 2_000 }, []],
    [{ port: 81 }, []],
  ])('with %j can stand in for listener scans at %j', async (spec, addresses) => {
    const host = new Host([{ ...WEB, check: { ...SPEC, ...spec } }])
    host.accepted = [P1, P2]
    host.unserved = [P2]
    await host.pass(TICK_MS)
    expect(host.checks.passingAt({ ...WEB, name: 'tcp/80' }, 1_000)).toEqual(addresses)
  })

  it('that begin at different times soon run together', async () => {
    const host = new Host([WEB])
    await host.pass(300)
    host.checks.update([WEB, TLS])
    await host.pass(120_000)
    expect(new Set(host.runs.slice(-20).map(({ atMs }) => atMs)).size).toBe(10)
  })

  it('may reuse a handshake only while they pass and the service has had no clients for a while', async () => {
    let [nowMs, activity]: [number, number | undefined] = [0, 0]
    let result: CheckResult = { outcome: 'passed' }
    const idle = new IdleServices(() => activity)
    const reused: number[] = []
    const checks = new HealthChecks({
      services: [{ ...WEB, check: { ...SPEC, type: 'web' } }],
      seed: 'h1',
      run: ({ reuse }) => (reused.push(Number(reuse)), Promise.resolve(result)),
      onChange: () => undefined,
      isIdle: idle.isIdle.bind(idle),
    })
    const runs = async (count: number) => {
      for (let i = 0; i < count; i++) await Promise.resolve(checks.tick((nowMs += 5_000), [P1], () => [P1]))
      return reused.splice(0).join('')
    }
    expect(await runs(5)).toBe('00011')
    activity = 1
    expect(await runs(4)).toBe('0001')
    result = { outcome: 'failed', why: 'status 502' }
    expect(await runs(3)).toBe('100')
    result = { outcome: 'passed' }
    expect(await runs(3)).toBe('001')
    activity = undefined
    expect(await runs(5)).toBe('00000')
  })

  it('have the same timing for the same seed', async () => {
    const [one, other] = [new Host([WEB, TLS]), new Host([WEB, TLS])]
    await one.pass(20_000)
    await other.pass(20_000)
    expect(one.runs).toEqual(other.runs)
  })

  it('detect a dead server within fall × interval, and its recovery within rise × interval', async () => {
    const host = new Host([WEB, TLS, DNS])
    await host.pass(5_000)
    expect([...host.checks.health()]).toEqual([
      ['tcp/80', 'healthy'],
      ['tcp/8443', 'healthy'],
    ])
    const before = host.checks.health()
    await host.pass(5_000)
    expect(host.checks.health()).toBe(before)
    host.answers.set(8443, { outcome: 'refused', why: 'connection refused' })
    const diedMs = host.nowMs
    await host.pass(2_400)
    expect([...host.checks.health().values()]).toEqual(['healthy', 'refused'])
    expect(host.changes).toMatchObject([
      { service: 'tcp/8443', address: P1, from: 'healthy', to: 'refused', why: 'connection refused' },
    ])
    expect(host.checks.states().find(({ service }) => service === 'tcp/8443')!.sinceMs).toBeGreaterThan(diedMs)
    host.answers.set(8443, { outcome: 'passed' })
    await host.pass(2_400)
    expect([...host.checks.health().values()]).toEqual(['healthy', 'healthy'])
  })

  it('never overlap, however long one takes', async () => {
    const host = new Host([WEB])
    await host.pass(3_000)
    host.answers.delete(80)
    await host.pass(30_000)
    expect(host.hanging).toBe(1)
    host.endWaiting({ outcome: 'failed', why: 'no answer in 500 ms' })
    await host.pass(200)
    expect(host.hanging).toBe(1)
  })

  it('keep their state on a reload, and restart if their settings changed', async () => {
    const host = new Host([WEB, TLS])
    host.answers.set(80, { outcome: 'refused', why: 'connection refused' })
    await host.pass(3_000)
    host.checks.update([structuredClone(WEB), { ...TLS, check: { ...TLS.check!, rise: 5 } }])
    expect(host.checks.states()).toMatchObject([
      { service: 'tcp/80', health: 'refused', tested: true },
      { service: 'tcp/8443', health: 'healthy', tested: false },
    ])
    host.checks.update([{ protocol: 'tcp', port: 80 }])
    expect([...host.checks.health()]).toEqual([])
    const runs = host.runs.length
    await host.pass(3_000)
    expect(host.runs).toHaveLength(runs)
  })

  it('do not mark an unhealthy server healthy before their first result', async () => {
    const host = new Host([WEB])
    host.answers.set(80, { outcome: 'refused', why: 'gone' })
    await host.pass(5_000)
    expect(host.checks.health().get('tcp/80')).toBe('refused')
    host.answers.delete(80)
    host.checks.update([{ ...WEB, check: { ...SPEC, path: '/other' } }])
    host.announced = [P2]
    await host.pass(300)
    expect([host.hanging, host.checks.health().get('tcp/80')]).toEqual([1, 'refused'])
    host.endWaiting({ outcome: 'passed' })
    host.answers.set(80, { outcome: 'passed' })
    await host.pass(3_000)
    expect(host.checks.health().get('tcp/80')).toBe('healthy')
  })

  it('are aborted and ignored when their service or address is removed', async () => {
    const host = new Host([WEB])
    host.answers.delete(80)
    await host.pass(100)
    host.accepted = [P2]
    host.announced = []
    await host.pass(100)
    expect(host.runs.map(({ target, aborted }) => ({ target, aborted }))).toEqual([
      { target: `${P1}:80`, aborted: true },
      { target: `${P2}:80`, aborted: false },
    ])
    host.endWaiting({ outcome: 'refused', why: 'late' })
    await host.pass(100)
    expect(host.checks.states()).toMatchObject([{ address: P2, health: 'refused' }])
    host.checks.stop()
    expect(host.checks.states()).toEqual([])
  })

  it('one unserved address makes the whole service unhealthy', async () => {
    const host = new Host([WEB])
    host.accepted = [P1, P2]
    await host.pass(2_000)
    expect(host.checks.states().map(({ address }) => address)).toEqual([P1, P2])
    expect(host.checks.health().get('tcp/80')).toBe('healthy')
  })
})

it('a server that listens on only one family is healthy for that family', async () => {
  const host = new Host([WEB])
  host.accepted = host.announced = [P1, P6]
  host.unserved = [P6]
  await host.pass(2_000)
  const health = () => [host.checks.health().get('tcp/80'), host.checks.ipv6Health().get('tcp/80')]
  expect(health()).toEqual(['healthy', 'refused'])
  host.unserved = [P1]
  await host.pass(5_000)
  expect(health()).toEqual(['refused', 'healthy'])
})

describe('checked addresses', () => {
  const many = Array.from({ length: 9 }, (_, i) => `10.1.0.${101 + i}`)
  const rows: { name: string; announced: string[]; accepted: string[]; checked: string[] }[] = [
    { name: 'the only one', announced: [P1], accepted: [P1], checked: [P1] },
    { name: 'none before the host accepts any', announced: [P1], accepted: [], checked: [] },
    {
      name: 'the announced address and one other',
      announced: [P2],
      accepted: [P1, P2, '10.1.0.103'],
      checked: [P2, P1],
    },
    { name: 'one address if the node announces none', announced: [], accepted: [P2, P1], checked: [P1] },
    { name: 'at most four announced addresses', announced: many, accepted: many, checked: many.slice(0, 4) },
    {
      name: 'each family separately',
      announced: many,
      accepted: [P6, ...many],
      checked: [...many.slice(0, 4), P6],
    },
    {
      name: 'in numeric order, not text order',
      announced: [],
      accepted: ['10.1.0.101', '10.1.0.99'],
      checked: ['10.1.0.99'],
    },
  ]
  it.each(rows)('$name', ({ announced, accepted, checked }) => {
    expect(addressesToCheck(announced, accepted)).toEqual(checked)
  })
})

// -- what results say: rise and fall ----------------------------------------------------------------------------------

const LETTERS: Record<string, CheckResult> = {
  p: { outcome: 'passed' },
  f: { outcome: 'failed', why: 'status 500' },
  r: { outcome: 'refused', why: 'connection refused' },
  u: { outcome: 'unknown', why: 'cannot check (EMFILE)' },
}
const TWO = { rise: 2, fall: 2 }

/** State after one result per letter, a second apart. */
function after(letters: string, thresholds = TWO): CheckState {
  return letters
    .split('')
    .reduce((state, letter, second) => afterResult(state, LETTERS[letter]!, thresholds, second * 1_000), untested(0))
}

describe('a server', () => {
  const rows: { results: string; health: CheckState['health']; sinceMs: number; because: string }[] = [
    { results: '', health: 'healthy', sinceMs: 0, because: 'healthy by default' },
    { results: 'r', health: 'refused', sinceMs: 0, because: 'the first result counts at once' },
    { results: 'f', health: 'failing', sinceMs: 0, because: 'the first result counts at once' },
    { results: 'ppr', health: 'healthy', sinceMs: 0, because: 'one failure changes nothing' },
    { results: 'pprp', health: 'healthy', sinceMs: 0, because: 'nor do occasional failures' },
    { results: 'pprprpr', health: 'healthy', sinceMs: 0, because: 'only consecutive failures count' },
    { results: 'prr', health: 'refused', sinceMs: 2_000, because: 'two in a row' },
    {
      results: 'pfr',
      health: 'refused',
      sinceMs: 2_000,
      because: 'both kinds of failure count, and the last one decides',
    },
    {
      results: 'prf',
      health: 'failing',
      sinceMs: 2_000,
      because: 'both kinds of failure count, and the last one decides',
    },
    { results: 'prrp', health: 'refused', sinceMs: 2_000, because: 'one success is not a recovery' },
    { results: 'prrpp', health: 'healthy', sinceMs: 4_000, because: 'two in a row' },
    { results: 'prrprp', health: 'refused', sinceMs: 2_000, because: 'only consecutive successes count' },
    {
      results: 'prrf',
      health: 'refused',
      sinceMs: 2_000,
      because: 'the kind of failure also needs a streak to change',
    },
    { results: 'prrff', health: 'failing', sinceMs: 4_000, because: 'the server listens again but hangs' },
    { results: 'pffrr', health: 'refused', sinceMs: 4_000, because: 'the server has stopped listening' },
    { results: 'prrpfpf', health: 'refused', sinceMs: 2_000, because: 'alternating results form no streak' },
    { results: 'pppuuuu', health: 'healthy', sinceMs: 0, because: 'inconclusive results change nothing' },
    { results: 'pruuur', health: 'refused', sinceMs: 5_000, because: 'inconclusive results do not end a streak' },
    { results: 'u', health: 'healthy', sinceMs: 0, because: 'an inconclusive first result is ignored' },
  ]
  it.each(rows)('$results: $health, $because', ({ results, health, sinceMs }) => {
    expect(after(results)).toMatchObject({ health, sinceMs })
  })

  it('keeps the reason while there is a problem', () => {
    expect(after('prr').why).toBe('connection refused')
    expect(after('prrp').why).toBe('connection refused')
    expect(after('prrpp').why).toBeUndefined()
    expect(after('pu').why).toBe('cannot check (EMFILE)')
    expect(after('pup').why).toBeUndefined()
  })

  it('changes state after exactly `fall` failures and `rise` successes, for any thresholds', async () => {
    await fc.assert(
      fc.property(fc.integer({ min: 1, max: 9 }), fc.integer({ min: 1, max: 9 }), (rise, fall) => {
        const health = (letters: string) => after(letters, { rise, fall }).health
        expect(health(`p${'r'.repeat(fall - 1)}`)).toBe('healthy')
        expect(health(`p${'r'.repeat(fall)}`)).toBe('refused')
        expect(health(`p${'f'.repeat(fall)}${'p'.repeat(rise - 1)}`)).toBe('failing')
        expect(health(`p${'f'.repeat(fall)}${'p'.repeat(rise)}`)).toBe('healthy')
      }),
      { seed: 1998 },
    )
  })

  it('after the first result, only a full streak changes the state', async () => {
    await fc.assert(
      fc.property(fc.array(fc.constantFrom('p', 'f', 'r', 'u'), { maxLength: 40 }), (letters) => {
        const told = letters.filter((letter) => letter !== 'u').join('')
        // The expected health, computed slowly: the last place where the row before it allows a change.
        let health: CheckState['health'] = told === '' ? 'healthy' : found(told[0]!)
        let from = 1
        for (let at = 1; at < told.length; at++) {
          const row = told.slice(Math.max(from, at - 1), at + 1)
          const isRow = row.length === 2
          const bad = /^[fr]{2}$/u
          if (health === 'healthy' ? isRow && bad.test(row) : isRow && row[0] === row[1]) {
            if (found(told[at]!) !== health) from = at + 1
            health = found(told[at]!)
          }
        }
        expect(after(letters.join('')).health).toBe(health)
      }),
      { seed: 1998, numRuns: 2_000 },
    )
  })
})

function found(letter: string): CheckState['health'] {
  return letter === 'p' ? 'healthy' : letter === 'f' ? 'failing' : 'refused'
}
