import { describe, expect, it } from 'vitest'
import { UNDECIDED_MAX_MS } from '../../../../../node/base/constants.ts'
import type { Member, MemberRecord } from '../../../../../gossip/types.ts'
import {
  AMBIGUOUS_MS,
  ASKED_MAX,
  ASKED_MAX_PER_HOST,
  PATH_REPLY_FRESH_MS,
  PROBE_LIVE_EVERY_MS,
  type HostFinding,
} from '../../../../../node/features/reachability/hosts.ts'
import { memberOf } from '../../../members.ts'
import { HostsBench } from './hosts-bench.ts'

const RESET_AFTER_MS = 5_000
const LATEST_MS = RESET_AFTER_MS + 1_000
type State = Partial<Pick<Member, 'status' | 'deadReason' | 'reportVersion'>>

/** A cluster seen from h1, in virtual time: the state of each member, and what asking brings. */
class Scene {
  readonly bench: HostsBench
  readonly watch: HostsBench['deadHosts']
  readonly #states = new Map<string, State>()
  readonly names: string[]
  nowMs = 100_000
  isStale = false
  /** Whether the watch is updated only when it is due. */
  isLazy = false
  flowMissesWait = false
  failoverMs = -Infinity
  servesClients = false
  restarting = new Set<string>()
  /** Findings about hosts that are asked; undefined: the answer is still out. */
  findings = new Map<string, HostFinding | undefined>()
  flows = new Map<string, number>()
  record: Partial<MemberRecord> = {}
  /** Peers that answer path probes, and the time of each peer's last reply. */
  tunnels = new Set<string>()
  readonly #replyMs = new Map<string, number>()
  asked: { id: string; atMs: number }[] = []
  /** Time that silence takes to show, ms. */
  silenceMs = 0
  #out: { id: string; finding: HostFinding; askedMs: number; dueMs: number }[] = []

  constructor(size: number, resetAfterMs = RESET_AFTER_MS) {
    this.bench = new HostsBench(resetAfterMs)
    this.watch = this.bench.deadHosts
    this.names = Array.from({ length: size }, (_, i) => `h${i + 1}`)
    for (const name of this.names) this.flows.set(`id-${name}`, 10)
    this.run(1_000)
  }

  set(name: string, state: State): void {
    this.#states.set(name, { ...this.#states.get(name), ...state })
  }

  /** Cuts the link of hosts: suspect after half a second, dead after two. */
  cut(...names: string[]): void {
    for (const name of names) this.findings.set(`id-${name}`, 'silent')
    this.run(500)
    for (const name of names) this.set(name, { status: 'suspect' })
    this.run(1_500)
    for (const name of names) this.set(name, { status: 'dead', deadReason: 'silent' })
    this.run(100)
  }

  run(ms: number): void {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs;) {
      this.nowMs += 100
      for (const id of this.isLazy && this.nowMs < this.watch.dueMs ? [] : this.look()) {
        this.asked.push({ id, atMs: this.nowMs })
        const finding = this.findings.has(id) ? this.findings.get(id) : 'answers'
        const dueMs = this.nowMs + (finding === 'silent' ? this.silenceMs : 0)
        if (finding !== undefined) this.#out.push({ id, finding, askedMs: this.nowMs, dueMs })
      }
      const due = this.#out.filter(({ dueMs }) => dueMs <= this.nowMs)
      this.#out = this.#out.filter(({ dueMs }) => dueMs > this.nowMs)
      for (const { id, finding, askedMs } of due) this.bench.hosts.found(id, finding, askedMs, this.nowMs)
    }
  }

  look(): string[] {
    const members = this.names.map((name, i) => {
      const state = this.#states.get(name) ?? {}
      const isHeard = (state.status ?? 'alive') === 'alive' && this.findings.get(`id-${name}`) !== 'silent'
      return memberOf(name, this.record, { self: i === 0, ...(isHeard && { reportVersion: this.nowMs }), ...state })
    })
    if (this.nowMs % 1_000 === 0) for (const name of this.tunnels) this.#replyMs.set(`id-${name}`, this.nowMs)
    return this.bench.update({
      pathReplyMs: (id) => this.#replyMs.get(id) ?? 0,
      members,
      flowsAt: (id) => this.flows.get(id) ?? 0,
      flowMissesWait: this.flowMissesWait,
      failoverMs: this.failoverMs,
      servesClients: () => this.servesClients,
      isRestarting: (id) => this.restarting.has(id),
      isStale: this.isStale,
      nowMs: this.nowMs,
    })
  }

  existing(name: string): string {
    return this.watch.existing(`id-${name}`)
  }

  /** Runs until a host's flows are reset. @returns how long that took, or undefined if it took longer than `forMs` */
  untilReset(name: string, forMs: number): number | undefined {
    const fromMs = this.nowMs
    while (this.nowMs < fromMs + forMs) {
      if (this.existing(name) === 'reset') return this.nowMs - fromMs
      this.run(100)
    }
    return undefined
  }
}

it('probes and decides at the same times if it is updated only when due', () => {
  const [lazy, eager] = [true, false].map((isLazy) => {
    const scene = new Scene(2)
    scene.cut('h2')
    Object.assign(scene, { isLazy, silenceMs: 700 })
    const verdicts = (['answers', 'unknown', 'silent', 'answers'] as const).flatMap((finding) => {
      scene.findings.set('id-h2', finding)
      return Array.from({ length: 70 }, () => {
        scene.run(100)
        return scene.existing('h2')
      })
    })
    return { verdicts, asked: scene.asked }
  })
  expect(new Set(eager!.verdicts).size).toBe(3)
  expect(lazy).toEqual(eager)
})

it.each([
  ['holds flows after a partition', 'silent', 'hold'],
  ['resets flows after a single failure', 'answers', 'reset'],
] as const)('%s, whenever a host with blocked gossip was last probed', (_, finding, existing) => {
  for (let phaseMs = 0; phaseMs < PROBE_LIVE_EVERY_MS; phaseMs += 500) {
    const scene = new Scene(4)
    scene.silenceMs = 900
    scene.set('h4', { status: 'dead', deadReason: 'silent' })
    scene.run(20_000 + phaseMs)
    scene.findings.set('id-h4', finding)
    scene.cut('h2')
    scene.run(LATEST_MS - 2_100)
    expect(scene.existing('h2'), `phase ${phaseMs} ms`).toBe(existing)
  }
})

describe('flow misses that may belong to a dead node', () => {
  it('trigger host probes and are held until the host is confirmed down', () => {
    const scene = new Scene(5)
    scene.flows.clear()
    expect(scene.watch.isAnyUndecided()).toBe(false)
    scene.cut('h3')
    scene.run(10_000)
    expect([scene.asked.length, scene.watch.isAnyUndecided()]).toEqual([0, true])
    scene.flowMissesWait = true
    scene.run(3_000)
    expect(scene.watch.isAnyUndecided()).toBe(false)
    expect(new Set(scene.asked.map(({ id }) => id))).toEqual(new Set(['id-h3']))
  })

  it.each([
    { host: 'responds to probes', deadReason: 'silent', flowMissesWait: true },
    { host: 'has refused a connection', deadReason: 'daemon-only', flowMissesWait: false },
    { host: 'has not been probed yet', deadReason: 'silent', flowMissesWait: false },
  ] as const)('are held until clients time out if the host $host', ({ deadReason, flowMissesWait }) => {
    const scene = new Scene(2)
    scene.flows.clear()
    scene.flowMissesWait = flowMissesWait
    scene.set('h2', { status: 'dead', deadReason })
    scene.run(120_000)
    expect(scene.watch.isAnyUndecided()).toBe(true)
    scene.run(UNDECIDED_MAX_MS - 119_000)
    expect(scene.watch.isAnyUndecided()).toBe(false)
  })

  it('are held briefly after a long isolation of this node, because its peers may be about to return', () => {
    const scene = new Scene(2)
    scene.set('h2', { status: 'dead', deadReason: 'silent' })
    scene.findings.set('id-h2', 'unknown')
    scene.run(60_000)
    scene.flowMissesWait = true
    scene.run(1_500)
    expect(scene.watch.isAnyUndecided()).toBe(true)
    scene.run(1_000)
    expect(scene.watch.isAnyUndecided()).toBe(false)
  })

  it('are held for a short time after the last response of a host that cannot be confirmed down', () => {
    const scene = new Scene(2)
    scene.set('h2', { status: 'dead', deadReason: 'daemon-only' })
    scene.run(60_000)
    scene.findings.set('id-h2', 'unknown')
    scene.flowMissesWait = true
    scene.run(AMBIGUOUS_MS - 6_000)
    expect(scene.watch.isAnyUndecided()).toBe(true)
    scene.run(6_100)
    expect(scene.watch.isAnyUndecided()).toBe(false)
  })

  it('are not held for a node that has returned', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    scene.set('h3', { status: 'alive' })
    scene.run(100)
    expect(scene.watch.isAnyUndecided()).toBe(false)
  })
})

describe('an unreachable host', () => {
  it('has its flows forwarded while suspect, then held, and reset no earlier than the timeout', () => {
    const scene = new Scene(5)
    const cutMs = scene.nowMs
    scene.findings.set('id-h3', 'silent')
    scene.run(500)
    scene.set('h3', { status: 'suspect' })
    scene.run(1_500)
    expect(scene.existing('h3')).toBe('forward')
    scene.set('h3', { status: 'dead', deadReason: 'silent' })
    scene.run(100)
    expect(scene.existing('h3')).toBe('hold')
    scene.untilReset('h3', 60_000)
    const tookMs = scene.nowMs - cutMs
    expect(tookMs).toBeGreaterThanOrEqual(RESET_AFTER_MS)
    expect(tookMs).toBeLessThanOrEqual(LATEST_MS)
    expect(['h2', 'h4', 'h5'].map((name) => scene.existing(name))).toEqual(['forward', 'forward', 'forward'])
  })

  it('gets a longer timeout in a two-node cluster where a router is the only witness', () => {
    const scene = new Scene(2)
    const cutMs = scene.nowMs
    scene.cut('h2')
    scene.findings.set('id-h2', 'unvouched')
    scene.run(10_000)
    // One better witness does not make up for the others.
    scene.findings.set('id-h2', 'silent')
    expect(scene.untilReset('h2', 60_000)).toBeDefined()
    expect(scene.nowMs - cutMs).toBeGreaterThanOrEqual(AMBIGUOUS_MS)
    expect(scene.nowMs - cutMs).toBeLessThanOrEqual(AMBIGUOUS_MS + 1_000)
  })

  it.each([
    ['after', 2_000, 'reset'],
    ['before', -500, 'hold'],
  ])('with only a router as witness, and a floating IP taken %s its last report', (_, offsetMs, existing) => {
    const scene = new Scene(2)
    scene.failoverMs = scene.nowMs + offsetMs
    scene.cut('h2')
    scene.findings.set('id-h2', 'unvouched')
    scene.run(RESET_AFTER_MS)
    expect(scene.watch.existing('id-h2')).toBe(existing)
  })

  it('is not down while its address answers its clients', () => {
    const scene = new Scene(2)
    scene.servesClients = true
    scene.cut('h2')
    scene.run(120_000)
    expect([scene.existing('h2'), scene.watch.isAnyUndecided()]).toEqual(['hold', true])
    scene.servesClients = false
    expect(scene.untilReset('h2', LATEST_MS)).toBe(RESET_AFTER_MS)
  })

  it('has its flows reset until it returns, and forwarded immediately if the boot id is unchanged', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    expect(scene.untilReset('h3', 6_000)).toBeDefined()
    // Without flows there is nothing left to ask for.
    scene.flows.set('id-h3', 0)
    scene.run(600_000)
    expect(scene.existing('h3')).toBe('reset')
    scene.set('h3', { status: 'alive' })
    scene.run(100)
    expect(scene.existing('h3')).toBe('forward')
  })

  it('stays dead when a delayed load report arrives', () => {
    const scene = new Scene(5)
    const cutMs = scene.nowMs
    scene.cut('h3')
    scene.run(2_000)
    scene.set('h3', { reportVersion: 7 })
    expect(scene.untilReset('h3', 60_000)).toBeDefined()
    expect(scene.nowMs - cutMs).toBeLessThanOrEqual(LATEST_MS)
  })

  it('is confirmed down in time even with the 900 ms timeout of routed probes', () => {
    const scene = new Scene(5, 2_000)
    scene.silenceMs = 900
    const cutMs = scene.nowMs
    scene.cut('h3')
    expect(scene.untilReset('h3', 6_000)).toBeDefined()
    expect(scene.nowMs - cutMs).toBeLessThanOrEqual(3_000)
  })

  it('does not count as unresponsive if a later probe got a reply', () => {
    const scene = new Scene(5)
    scene.silenceMs = 900
    scene.cut('h3')
    scene.run(1_000)
    const before = scene.asked.length
    while (scene.asked.length === before) scene.run(100)
    scene.findings.set('id-h3', 'answers')
    scene.run(600)
    for (let i = 0; i < 10; i++) {
      expect(scene.existing('h3')).toBe('forward')
      scene.run(100)
    }
  })

  it('has its remaining flows forwarded if it replies after all', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    expect(scene.untilReset('h3', 6_000)).toBeDefined()
    scene.findings.set('id-h3', 'answers')
    scene.run(1_000)
    expect(scene.existing('h3')).toBe('forward')
  })

  it('is probed twice a second once suspect, but only while it has flows', () => {
    const scene = new Scene(5)
    scene.flows.set('id-h4', 0)
    scene.cut('h3')
    scene.set('h4', { status: 'suspect' })
    scene.run(10_000)
    const asked = scene.asked.filter(({ id }) => id === 'id-h3')
    // From here on no question is answered.
    scene.findings.set('id-h3', undefined)
    const before = scene.asked.length
    scene.run(10_000)
    expect(scene.asked.length - before).toBe(ASKED_MAX_PER_HOST)
    expect(asked.length).toBeGreaterThanOrEqual(20)
    expect(asked.every(({ atMs }, i) => i === 0 || atMs - asked[i - 1]!.atMs >= 500)).toBe(true)
    expect(scene.asked.filter(({ id }) => id !== 'id-h3')).toEqual([])
  })
})

const NEVER_MS = 300_000

describe('flows are not reset for', () => {
  it.each<[name: string, arrange: (scene: Scene) => void]>([
    ['a host that replies', (s) => s.findings.set('id-h3', 'answers')],
    ['a refused connection', (s) => s.findings.set('id-h3', 'refuses')],
    ['a timeout without a witness, because this node may be isolated', (s) => s.findings.set('id-h3', 'unknown')],
    ['a timeout while the local cluster state is stale', (s) => (s.isStale = true)],
    ['a planned restart', (s) => s.restarting.add('id-h3')],
    ['an outstanding probe', (s) => s.findings.set('id-h3', undefined)],
    ['a host that was never probed', (s) => s.flows.set('id-h3', 0)],
  ])('%s', (_, arrange) => {
    const scene = new Scene(5)
    scene.findings.set('id-h3', 'silent')
    scene.run(500)
    arrange(scene)
    scene.set('h3', { status: 'suspect' })
    scene.run(1_500)
    scene.set('h3', { status: 'dead', deadReason: 'silent' })
    expect(scene.untilReset('h3', NEVER_MS)).toBeUndefined()
  })

  it('time in which no witness replied: the timer restarts afterwards', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    scene.run(2_000)
    scene.findings.set('id-h3', 'unknown')
    scene.run(1_000)
    scene.findings.set('id-h3', 'silent')
    expect(scene.untilReset('h3', 60_000)).toBeGreaterThanOrEqual(RESET_AFTER_MS - 600)
  })

  it('a timeout of any length during a local stall', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    scene.isStale = true
    scene.run(60_000)
    scene.isStale = false
    expect(scene.untilReset('h3', 60_000)).toBeGreaterThanOrEqual(RESET_AFTER_MS - 100)
  })

  it('an old probe result when no probe could be sent since', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    scene.run(1_000)
    scene.findings.set('id-h3', undefined)
    expect(scene.untilReset('h3', NEVER_MS)).toBeUndefined()
  })

  it('a single lost reply', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    scene.findings.set('id-h3', 'answers')
    scene.run(6_000)
    expect(scene.existing('h3')).toBe('forward')
    scene.findings.set('id-h3', 'silent')
    scene.run(5_100)
    expect(scene.existing('h3')).toBe('hold')
    scene.findings.set('id-h3', 'answers')
    scene.run(600)
    expect(scene.existing('h3')).toBe('forward')
  })
})

describe('a dead daemon on a live host', () => {
  it('keeps its flows indefinitely', () => {
    const scene = new Scene(5)
    scene.findings.set('id-h3', 'answers')
    scene.set('h3', { status: 'dead', deadReason: 'daemon-only', reportVersion: 1 })
    scene.run(100)
    expect(scene.existing('h3')).toBe('forward')
    expect(scene.untilReset('h3', NEVER_MS)).toBeUndefined()
    expect(scene.existing('h3')).toBe('forward')
    expect(scene.asked.length).toBeLessThanOrEqual(NEVER_MS / 5_000 + 2)
  })

  it('that first seemed unresponsive gets 30 s from the refused connection', () => {
    const scene = new Scene(5)
    scene.cut('h3')
    scene.run(1_500)
    scene.findings.set('id-h3', 'refuses')
    scene.run(600)
    expect(scene.existing('h3')).toBe('forward')
    // The host falls silent: that may be its switch port, and the daemon may be restarted.
    scene.findings.set('id-h3', 'silent')
    const tookMs = scene.untilReset('h3', 60_000)!
    expect(tookMs).toBeGreaterThanOrEqual(AMBIGUOUS_MS - 600)
    expect(tookMs).toBeLessThanOrEqual(AMBIGUOUS_MS + 1_000)
  })

  it('gets the time for a daemon restart if the host dies later', () => {
    const scene = new Scene(5)
    scene.set('h3', { status: 'dead', deadReason: 'daemon-only', reportVersion: 1 })
    scene.findings.set('id-h3', 'silent')
    const tookMs = scene.untilReset('h3', 60_000)!
    expect(tookMs).toBeGreaterThanOrEqual(AMBIGUOUS_MS)
    expect(tookMs).toBeLessThanOrEqual(AMBIGUOUS_MS + 1_000)
    expect(scene.existing('h2')).toBe('forward')
  })
})

describe('nodes that fail together', () => {
  it.each<[size: number, cut: number, later: boolean]>([
    [2, 1, false],
    [3, 1, false],
    [3, 2, true],
    [5, 1, false],
    [5, 2, true],
    [5, 4, true],
    [6, 2, false],
    [12, 4, false],
    [12, 5, true],
  ])('of %i hosts, %i fail; partition assumed: %s', (size, cut, later) => {
    const scene = new Scene(size)
    const startMs = scene.nowMs
    scene.cut(...scene.names.slice(-cut))
    expect(scene.untilReset(`h${size}`, 60_000)).toBeDefined()
    const tookMs = scene.nowMs - startMs
    const fromMs = later ? AMBIGUOUS_MS : RESET_AFTER_MS
    expect(tookMs).toBeGreaterThanOrEqual(fromMs)
    expect(tookMs).toBeLessThanOrEqual(fromMs + 1_000)
  })

  it('the last one to return gets time to answer', () => {
    const scene = new Scene(5)
    scene.cut('h4', 'h5')
    scene.run(10_000)
    scene.findings.set('id-h4', 'answers')
    scene.set('h4', { status: 'alive' })
    expect(scene.untilReset('h5', 10_000)).toBe(2_000)
  })

  it('keep their flows if they return in time', () => {
    const scene = new Scene(5)
    scene.cut('h4', 'h5')
    scene.run(25_000)
    for (const name of ['h4', 'h5']) {
      scene.findings.set(`id-${name}`, 'answers')
      scene.set(name, { status: 'alive' })
    }
    expect(scene.untilReset('h4', 60_000)).toBeUndefined()
  })

  it('are counted separately from a node that died long before', () => {
    const scene = new Scene(5)
    scene.cut('h4')
    scene.run(60_000)
    const startMs = scene.nowMs
    scene.cut('h5')
    expect(scene.untilReset('h5', 60_000)).toBeDefined()
    expect(scene.nowMs - startMs).toBeLessThanOrEqual(LATEST_MS)
  })

  it.each([
    ['stops responding too', ['h2', 'h3'], AMBIGUOUS_MS],
    ['still responds', ['h2'], RESET_AFTER_MS],
  ])('include an earlier dead node only if its host fails: it %s', (_, cut, fromMs) => {
    const scene = new Scene(3)
    scene.set('h3', { status: 'dead', deadReason: 'silent' })
    scene.run(24_000)
    const startMs = scene.nowMs
    for (const name of cut) scene.findings.set(`id-${name}`, 'silent')
    scene.cut('h2')
    expect(scene.untilReset('h2', 60_000)).toBeDefined()
    expect(scene.nowMs - startMs).toBeGreaterThanOrEqual(fromMs)
    expect(scene.nowMs - startMs).toBeLessThanOrEqual(fromMs + 1_000)
  })

  it('are probed with limited concurrency', () => {
    const scene = new Scene(200)
    for (const name of scene.names.slice(1)) {
      scene.findings.set(`id-${name}`, undefined)
      scene.set(name, { status: 'suspect' })
    }
    scene.run(1_000)
    expect(scene.asked.length).toBe(ASKED_MAX)
  })

  it('are all probed in turn, regardless of their number and the probe duration', () => {
    const scene = new Scene(100)
    scene.silenceMs = 900
    for (const name of scene.names.slice(1)) {
      scene.findings.set(`id-${name}`, 'silent')
      scene.set(name, { status: 'suspect' })
    }
    scene.run(10_000)
    const times = [...Map.groupBy(scene.asked, ({ id }) => id).values()].map(({ length }) => length)
    expect(times.length).toBe(99)
    expect(Math.max(...times) - Math.min(...times)).toBeLessThanOrEqual(2)
  })
})

it('the version increases only on a change', () => {
  const scene = new Scene(3)
  const { version } = scene.watch
  scene.run(5_000)
  expect(scene.watch.version).toBe(version)
  scene.cut('h3')
  expect(scene.watch.version).toBe(version + 1)
  scene.run(10_000)
  expect(scene.watch.version).toBe(version + 2)
})

describe('a dead peer whose host probes time out', () => {
  function gossipCut(): Scene {
    const scene = new Scene(4)
    scene.tunnels.add('h2')
    scene.cut('h2')
    return scene
  }

  it('keeps getting packets for as long as it answers path probes', () => {
    const scene = gossipCut()
    scene.run(120_000)
    expect([scene.existing('h2'), scene.watch.version]).toEqual(['forward', 0])
  })

  it('has its flows held when the replies stop, and reset only after the time that a restart may take', () => {
    const scene = gossipCut()
    scene.run(10_000)
    scene.tunnels.clear()
    scene.run(PATH_REPLY_FRESH_MS)
    expect(scene.existing('h2')).toBe('hold')
    scene.run(AMBIGUOUS_MS - PATH_REPLY_FRESH_MS - 1_000)
    expect(scene.existing('h2')).toBe('hold')
    scene.run(2_000)
    expect(scene.existing('h2')).toBe('reset')
    scene.tunnels.add('h2')
    scene.run(1_000)
    expect(scene.existing('h2')).toBe('forward')
  })

  it('gains no time from replies that arrived before it became suspect', () => {
    const scene = new Scene(4)
    scene.tunnels.add('h2')
    scene.run(1_000)
    scene.tunnels.clear()
    scene.cut('h2')
    expect(scene.existing('h2')).toBe('hold')
    scene.run(LATEST_MS - 2_100)
    expect(scene.existing('h2')).toBe('reset')
  })
})

it('probes a peer in node-IP mode until it is confirmed down, even without flows to it', () => {
  const scene = new Scene(4)
  scene.flows.clear()
  scene.record = { own: [{ address: '10.1.0.2', inner: '250.1.0.2' }] }
  scene.cut('h2')
  scene.run(LATEST_MS - 2_100)
  expect(scene.existing('h2')).toBe('reset')
  scene.asked = []
  scene.run(10_000)
  expect([scene.existing('h2'), scene.asked]).toEqual(['reset', []])
})

it('forwards to a peer that is dead when first seen, until a probe goes unanswered', () => {
  const bench = new HostsBench(RESET_AFTER_MS)
  const members = [memberOf('h2', {}, { status: 'dead', deadReason: 'silent' })]
  expect([bench.update({ members, nowMs: 1_000 }), bench.deadHosts.existing('id-h2')]).toEqual([['id-h2'], 'forward'])
  bench.hosts.found('id-h2', 'silent', 1_000, 1_400)
  bench.update({ members, nowMs: 1_400 })
  expect(bench.deadHosts.existing('id-h2')).toBe('hold')
})
