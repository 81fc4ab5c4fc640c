/** One node's deploy logic with fake parts, and a peer that grants every vote. */
import { VirtualClock } from '../../../../../lab/simulate/virtual-clock.ts'
import { NodeError } from '../../../../../node/base/errors.ts'
import type { DeployRecord } from '../../../../../node/features/maintenance/deploy/deploy.ts'
import { Participant } from '../../../../../node/features/maintenance/deploy/participant.ts'
import type { DeployScope } from '../../../../../node/features/maintenance/drain/service-drain.ts'

export const TICK_MS = 250

export class DeployNode {
  readonly clock = new VirtualClock()
  daemon: Participant | undefined
  record: DeployRecord | undefined
  isDrained = false
  isHealthy = true
  isLast = false
  /** Whether the peer can redirect flows to the node. */
  isReachable = true
  /** Whether the peer has the node's current member record. */
  isKnown = true
  hasReleased = true
  connections = 0
  scope: DeployScope = { paused: [], released: [] }
  /** The services whose health the deploy has last asked for; undefined for all. */
  checked: readonly string[] | undefined

  constructor() {
    this.daemon = participantOf(this)
    const tick = (): void => {
      if (this.daemon?.deploy.isActive) this.daemon.deploy.tick()
      this.clock.at(this.clock.now() + TICK_MS, tick)
    }
    tick()
  }

  get phase(): string | undefined {
    return this.record?.phase
  }
}

export function participantOf(node: DeployNode): Participant {
  const { clock } = node
  const viewOf = () =>
    ({
      view: node.isDrained ? 'drained' : node.isReachable ? 'usable' : 'unreachable',
      offers: Number(node.isKnown),
    }) as const
  const refuseIfLast = (): void => {
    if (node.isLast) throw new NodeError('E_DRAIN_LAST', 'last')
  }
  return new Participant({
    id: 'h1',
    grant: { value: undefined, save: () => undefined },
    record: { value: node.record, save: (record) => void (node.record = record) },
    isSaved: () => true,
    send: (_to, _request, done) => clock.at(clock.now() + 5, () => done?.({ vote: 'granted', ...viewOf() })),
    voters: () => ['h1', 'h2'].map((id) => ({ id, isLive: true })),
    isMember: () => true,
    nameOf: (id) => id,
    incarnation: () => 1,
    viewOf,
    offersDigest: () => 1,
    isMoving: () => false,
    isServing: () => true,
    services: {
      setScope: (scope) => void (node.scope = scope),
      get hasReleased() {
        return node.hasReleased
      },
    },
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
      refuseIfUnverified: () => undefined,
      restart: () => undefined,
      unproven(_gaps, among) {
        node.checked = among
        return node.isHealthy ? [] : ['web']
      },
    },
    report: () => undefined,
    nowMs: () => clock.now(),
  })
}
