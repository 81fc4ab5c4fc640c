/**
 * A cluster of deploy participants in virtual time. Messages are delayed, reordered and lost as the test chooses, and a
 * daemon that restarts keeps only its stored state. Each client repeats its step as `dpr node deploy` does.
 */
import { VirtualClock } from '../../../../../lab/simulate/virtual-clock.ts'
import type { DeployStep } from '../../../../../node/base/schema/deploy-api.ts'
import { mustStayDrained, type DeployRecord } from '../../../../../node/features/maintenance/deploy/deploy.ts'
import type { DeployScope } from '../../../../../node/features/maintenance/drain/service-drain.ts'
import type { Send } from '../../../../../node/features/maintenance/deploy/messages.ts'
import { Participant } from '../../../../../node/features/maintenance/deploy/participant.ts'
import type { Grant } from '../../../../../node/features/maintenance/deploy/voter.ts'
import { NodeError } from '../../../../../node/base/errors.ts'

const TIMEOUT_MS = 3_000
const TICK_MS = 250

class Stored<Value> {
  value: Value | undefined
  isFull = false

  readonly save = (value: Value | undefined, isRequired: boolean): void => {
    if (!this.isFull) this.value = value
    else if (isRequired) throw new NodeError('E_FILE_UNWRITABLE', 'the disk is full')
  }
}

export interface Client {
  /** `done`, `failed`, `canceled` or an error code; undefined while the client runs. */
  outcome?: string
  message?: string
  isKilled?: boolean
}

export class Node {
  daemon: Participant | undefined
  incarnation = 0
  isDrained = false
  isHealthy = true
  isLast = false
  /** Whether a floating IP has yet to leave. */
  isMoving = false
  /** Whether peers can redirect flows to the node. */
  isReachable = true
  connections = 0
  scope: DeployScope = { paused: [], released: [] }
  hasReleased = true
  /** Whether peers have the node's current member record. */
  isKnown = true
  /** The services whose health the deploy has last asked for; undefined for all. */
  checked: readonly string[] | undefined
  readonly grant = new Stored<Grant>()
  readonly record = new Stored<DeployRecord>()

  get phase(): string | undefined {
    return this.record.value?.phase
  }
}

export class Cluster {
  readonly clock = new VirtualClock()
  readonly nodes = new Map<string, Node>()
  /** The nodes whose command has started, in order. */
  readonly commands: string[] = []
  /** The nodes on the minority side of a partition. */
  cutOff: ReadonlySet<string> = new Set()
  /** Delay of the next message; Infinity loses it. */
  delayMs = (): number => 5
  #clients = 0

  constructor(size: number) {
    for (let number = 1; number <= size; number++) this.add(`h${number}`)
    const tick = (): void => {
      for (const { daemon } of this.nodes.values()) if (daemon?.deploy.isActive) daemon.deploy.tick()
      this.clock.at(this.clock.now() + TICK_MS, tick)
    }
    tick()
  }

  node(id: string): Node {
    return this.nodes.get(id)!
  }

  add(id: string): void {
    this.nodes.set(id, new Node())
    this.restart(id)
  }

  restart(id: string): void {
    const node = this.node(id)
    const incarnation = ++node.incarnation
    node.isDrained ||= mustStayDrained(node.record.value)
    const refuseIfLast = (): void => {
      if (node.isLast) throw new NodeError('E_DRAIN_LAST', 'last')
    }
    node.daemon = new Participant({
      id,
      grant: node.grant,
      isMoving: () => node.isMoving,
      record: node.record,
      send: this.#sender(id, () => node.daemon !== undefined && node.incarnation === incarnation),
      voters: () => [...this.nodes.keys()].map((voter) => ({ id: voter, isLive: true })),
      isMember: (other) => this.nodes.has(other),
      nameOf: (other) => other,
      incarnation: () => incarnation,
      viewOf: (other) => {
        const { isDrained, isReachable, isKnown } = this.nodes.get(other) ?? node
        const view = isDrained ? 'drained' : isReachable || other === id ? 'usable' : 'unreachable'
        return { view, offers: isKnown ? 1 : 0 }
      },
      offersDigest: () => 1,
      services: {
        setScope: (scope) => void (node.scope = scope),
        get hasReleased() {
          return node.hasReleased
        },
      },
      isServing: () => true,
      drain: {
        begin(force) {
          if (!force && !node.isDrained) refuseIfLast()
          node.isDrained = true
        },
        end: () => void (node.isDrained = false),
        refuseIfLast,
        get sinceWallMs() {
          return node.isDrained ? 0 : undefined
        },
      },
      health: {
        gaps: () => [],
        restart: () => undefined,
        unproven: (_gaps, among) => {
          node.checked = among
          return node.isHealthy ? [] : ['web']
        },
      },
      report: () => undefined,
      nowMs: () => this.clock.now(),
    })
  }

  /** Starts a client. */
  deploy(
    id: string,
    { commandMs = 2_000, fails = false, force = false, services = undefined as string[] | undefined } = {},
  ): Client {
    const client: Client = {}
    const node = this.node(id)
    const request = { id: `deploy-${++this.#clients}`, force, services, why: 'the command exited with 1' }
    let step: DeployStep = 'drain'
    let endMs: number | undefined
    const poll = (): void => {
      if (client.isKilled === true) return
      if (endMs !== undefined && this.clock.now() >= endMs) step = fails ? 'abort' : 'finish'
      try {
        const phase = node.daemon?.deploy.step({ ...request, step }).phase
        if (phase === 'done' || phase === 'failed' || phase === 'canceled') client.outcome = phase
        if (phase === 'waiting') step = 'drain'
        if (phase === 'drained' && node.connections === 0) step = 'run'
        if (phase === 'running' && endMs === undefined) {
          endMs = this.clock.now() + commandMs
          this.commands.push(id)
        }
      } catch (error) {
        if (!(error instanceof NodeError)) throw error
        Object.assign(client, { outcome: error.code, message: error.message })
      }
      if (client.outcome === undefined) this.clock.at(this.clock.now() + TICK_MS, poll)
    }
    poll()
    return client
  }

  /** Runs until the clients have ended. @returns their outcomes */
  finish(...clients: Client[]): (string | undefined)[] {
    this.clock.run(600_000, () => clients.every(({ outcome }) => outcome !== undefined))
    return clients.map(({ outcome }) => outcome)
  }

  runUntil(id: string, phase: string): void {
    if (!this.clock.run(600_000, () => this.node(id).phase === phase)) throw new Error(`${id} is never ${phase}`)
  }

  #sender(from: string, isRunning: () => boolean): Send {
    const carry = (to: string, arrive: () => void): void => {
      const delayMs = to === from ? 0 : this.delayMs()
      if (delayMs < Infinity && this.cutOff.has(from) === this.cutOff.has(to))
        this.clock.at(this.clock.now() + delayMs, arrive)
    }
    return (to, request, done) => {
      let isPending = true
      const settle: NonNullable<typeof done> = (response) => {
        if (isPending && isRunning()) done?.(response)
        isPending = false
      }
      this.clock.at(this.clock.now() + TIMEOUT_MS, () => settle(undefined))
      carry(to, () => {
        try {
          const response = this.nodes.get(to)?.daemon?.respond(from, request)
          carry(to, () => settle(response))
        } catch (error) {
          if (!(error instanceof NodeError)) throw error
        }
      })
    }
  }
}
