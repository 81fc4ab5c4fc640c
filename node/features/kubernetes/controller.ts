/**
 * The periodic duties towards the rest of the Kubernetes cluster. Every daemon contacts the daemons on unknown Nodes and
 * reports address conflicts of its VIPs. The elected one also writes statuses, and forgets the members of deleted or
 * replaced Nodes.
 */
import { boottimeMs } from '../../../system/linux/libc.ts'
import { endpointText } from '../../../gossip/endpoint.ts'
import type { Member } from '../../../gossip/types.ts'
import { present } from '../../state/claims.ts'
import type { Logger } from '../../base/log.ts'
import { Announcements } from './announcements.ts'
import { failureText, type ApiClient } from './client.ts'
import type { SourceParts } from './daemon-interface.ts'
import { Election } from './election.ts'
import { ServiceEvents } from './events.ts'
import { readHostFacts } from './host-facts.ts'
import type { KubeObjects } from './objects.ts'
import type { HostPorts } from './host-ports.ts'
import { PortReports } from './port-reports.ts'
import { RequestEdits } from './request-edits.ts'
import { isOurs, membersByName, nodeIpsOf } from './scope.ts'
import { planStatuses, type PlanInputs } from './status-plan.ts'
import { StatusWriter } from './status-writer.ts'
import { inTimeSlices } from './time-slices.ts'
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
  /** Only in node-IP mode. */
  hostPorts: HostPorts | undefined
  log: Logger
  /** Called with the reason when a task fails, and with undefined when it succeeds. */
  failed: (task: string, reason: string | undefined) => void
}

export class Controller {
  readonly #options: ControllerOptions
  readonly #election: Election
  readonly #writer: StatusWriter
  readonly #conflicts: ServiceEvents
  readonly #reports: PortReports | undefined
  readonly #edits = new RequestEdits()
  #noted: KubeObjects | undefined
  readonly #announcements = new Announcements()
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
    this.#election = new Election({
      client,
      path,
      lease,
      owners: () => watches.owners(),
      identity: name,
      nowMs: boottimeMs,
    })
    this.#conflicts = new ServiceEvents(client, name, log)
    const { hostPorts } = options
    this.#reports = hostPorts && new PortReports(membership, () => hostPorts.current(), boottimeMs)
    this.#writer = new StatusWriter({
      client,
      node: name,
      log,
      isLeader: () => this.#election.isLeader,
      plan: async () => {
        const objects = watches.objects()
        const host = () => readHostFacts(objects.nodes.find((node) => node.name === name))
        const gateways = control.clusterState.routers.addresses
        this.#edits.note(objects.services)
        const isEdited: PlanInputs['isEdited'] = (service) => this.#edits.has(service)
        const ours = objects.services.filter((service) => isOurs(service, config.kubernetes))
        const reports = (await this.#reports?.after(ours)) ?? new Map()
        const members = membership.members()
        return inTimeSlices(planStatuses({ config, objects, members, gateways, host, reports, isEdited }))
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
    // The Lease may pass to this daemon before it has acted on an edit.
    if (objects !== this.#noted) this.#edits.note((this.#noted = objects).services)
    if (this.#reports?.isDue === true) this.invalidate()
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
    const ours = config.publishedRanges.length === 0 ? [] : services.filter((one) => isOurs(one, config.kubernetes))
    const problems = this.#announcements.problems(ours, control.clusterState, this.#election.isLeader)
    for (const problem of this.#conflicts.due(problems, boottimeMs()))
      await this.#conflicts.create(problem, boottimeMs())
  }
}
