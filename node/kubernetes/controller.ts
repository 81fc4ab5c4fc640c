/**
 * The periodic duties towards the rest of the Kubernetes cluster. Every daemon contacts the daemons on unknown Nodes and
 * reports address conflicts of its VIPs. The elected one also writes statuses, and forgets the members of deleted or
 * replaced Nodes.
 */
import { boottimeMs } from '../../system/linux/libc.ts'
import { endpointText } from '../../gossip/endpoint.ts'
import type { Member } from '../../gossip/types.ts'
import { present } from '../state/claims.ts'
import type { Logger } from '../log.ts'
import { failureText, type ApiClient } from './client.ts'
import type { SourceParts } from './daemon-interface.ts'
import { Election } from './election.ts'
import { ServiceEvents } from './events.ts'
import { readHostFacts } from './host-facts.ts'
import type { KubeObjects } from './objects.ts'
import { isOurs, membersByName, nodeIpsOf } from './scope.ts'
import { planStatuses, type PlanInputs } from './status-plan.ts'
import { StatusWriter } from './status-writer.ts'
import type { Watches } from './watches.ts'

const STEP_MS = 1_000
/** Nodes contacted per step. One live peer is enough, because gossip reveals the others. */
const SEEDS_PER_STEP = 3
/** Interval between contacts while a peer is known. They merge groups of nodes that started separately. */
const SEED_AGAIN_MS = 10_000

export interface ControllerOptions extends SourceParts {
  config: PlanInputs['config']
  client: ApiClient
  watches: Watches
  log: Logger
  /** Called with the reason when a task fails, and with undefined when it succeeds. */
  failed: (task: string, reason: string | undefined) => void
}

export class Controller {
  readonly #options: ControllerOptions
  readonly #election: Election
  readonly #writer: StatusWriter
  readonly #conflicts: ServiceEvents
  #stepping: Promise<void> | undefined
  #steppedMs = -Infinity
  #seededMs = -Infinity
  #isStopped = false
  /** The statuses of the members, on which node IPs in a Service's status depend. */
  #statuses = ''

  constructor(options: ControllerOptions) {
    const { config, client, watches, membership, control, log, failed } = options
    const { name } = config
    this.#options = options
    const { lease, leasePath: path } = watches
    this.#election = new Election({ client, path, lease, identity: name, nowMs: boottimeMs })
    this.#conflicts = new ServiceEvents(client, name, log)
    this.#writer = new StatusWriter({
      client,
      node: name,
      log,
      isLeader: () => this.#election.isLeader,
      plan: () => {
        const objects = watches.objects()
        const host = () => readHostFacts(objects.nodes.find((node) => node.name === name))
        const gateways = control.clusterState.routers.addresses
        return planStatuses({ config, objects, members: membership.members(), gateways, host })
      },
      noteWritten: (service) => watches.services.noteWritten(service),
      failed: (reason) => failed('write', reason && `cannot write ${reason}`),
      nowMs: boottimeMs,
    })
  }

  /** Notes that a Service or Node has changed. */
  invalidate(): void {
    this.#writer.invalidate()
  }

  /** Does the work that is due. Call it ten times a second. */
  tick(objects: KubeObjects): void {
    if (this.#isStopped) return
    void this.#writer.step()
    const nowMs = boottimeMs()
    if (nowMs - this.#steppedMs < STEP_MS) return
    this.#steppedMs = nowMs
    this.#contactUnknown(objects, nowMs)
    if (!this.#options.watches.isSynced) return
    this.#stepping ??= this.#step(objects).finally(() => (this.#stepping = undefined))
  }

  /** Stops all work, and lets another daemon take over. Never rejects. */
  async stop(): Promise<void> {
    this.#isStopped = true
    await this.#stepping
    await this.#election.resign().catch(() => undefined)
  }

  async #step(objects: KubeObjects): Promise<void> {
    const { failed } = this.#options
    await this.#election.step().then(
      () => failed('election', undefined),
      (error: unknown) => failed('election', `cannot hold the Lease to assign addresses: ${failureText(error)}`),
    )
    if (this.#election.isLeader) this.#followMembers(objects)
    await this.#reportConflicts(objects).catch(() => undefined)
  }

  #contactUnknown({ nodes }: KubeObjects, nowMs: number): void {
    const { config, membership } = this.#options
    const members = membership.members()
    if (members.some((member) => !member.self && present(member)) && nowMs - this.#seededMs < SEED_AGAIN_MS) return
    this.#seededMs = nowMs
    const byName = membersByName(members)
    const unknown = nodes.filter(({ name }) => !byName.has(name) || !present(byName.get(name)!))
    for (let count = 0; count < SEEDS_PER_STEP && unknown.length > 0; count++) {
      const [node] = unknown.splice(Math.floor(Math.random() * unknown.length), 1)
      const [address] = nodeIpsOf(node!, config.kubernetes)
      if (address !== undefined) membership.discovered(endpointText({ address, port: config.gossip.port }))
    }
  }

  #followMembers({ nodes }: KubeObjects): void {
    const members = this.#options.membership.members()
    const statuses = members.map((member) => `${member.record.name} ${present(member) || member.status}`).join()
    if (statuses !== this.#statuses) this.invalidate()
    this.#statuses = statuses
    const names = new Set(nodes.map(({ name }) => name))
    const byName = membersByName(members)
    const isReplaced = ({ record }: Member): boolean => !names.has(record.name) || present(byName.get(record.name)!)
    for (const { record } of members.filter((member) => !present(member) && isReplaced(member))) {
      try {
        this.#options.forgetting.forget(record.id)
      } catch {
        // The host may still serve connections. The next step tries again.
      }
    }
  }

  /** Only a VIP's preferred owner notices that a host outside the cluster answers for it. */
  async #reportConflicts({ services }: KubeObjects): Promise<void> {
    const { config, control } = this.#options
    const problems = [...control.clusterState.own.withheld].flatMap((vip) =>
      services
        .filter((service) => isOurs(service, config.kubernetes) && service.assigned.addresses.includes(vip))
        .map((service) => {
          const message = `${vip} is not announced, because another host uses it; remove it from the pool`
          return { service, reason: 'AddressInUse' as const, message }
        }),
    )
    for (const problem of this.#conflicts.due(problems, boottimeMs()))
      await this.#conflicts.create(problem, boottimeMs())
  }
}
