/**
 * Writes Service statuses and Events while this daemon holds the Lease. Each write names the resource version that the
 * decision was based on, so a stale decision fails. Only an eviction is written regardless.
 */
import type { IService } from 'kubernetes-models/v1'
import { someOf } from '../../base/format.ts'
import type { Logger } from '../../base/log.ts'
import { failureText, hasStatus, type ApiClient } from './client.ts'
import type { Decision } from './decision.ts'
import { ServiceEvents, type ServiceNotice } from './events.ts'
import { statusOf } from './objects.ts'
import { isChange } from './status-plan.ts'
import { inTimeSlices, type Steps } from './time-slices.ts'

/** Interval for retrying failed writes. */
const RETRY_MS = 2_000
/** Interval for deciding again without a change, which repeats the Events of persistent problems. */
const REVIEW_MS = 60_000
/** Every change costs all daemons a recomputation, so many changes should arrive together. */
const REQUESTS_MAX = 16

export interface StatusWriterOptions {
  client: ApiClient
  node: string
  log: Pick<Logger, 'info' | 'warn'>
  isLeader: () => boolean
  plan: () => Promise<Decision[]>
  noteWritten: (service: IService) => void
  /** Called with the reason after a failed request, and with undefined after a run without one or without the Lease. */
  failed: (reason: string | undefined) => void
  nowMs: () => number
}

export class StatusWriter {
  readonly #options: StatusWriterOptions
  readonly #events: ServiceEvents
  #dueMs = -Infinity
  #isRunning = false

  constructor(options: StatusWriterOptions) {
    this.#options = options
    this.#events = new ServiceEvents(options.client, options.node, options.log)
  }

  /** Notes that an input of the plan has changed. */
  invalidate(): void {
    this.#dueMs = -Infinity
  }

  /** Brings the statuses up to date, unless that is in progress or nothing has changed. */
  async step(): Promise<void> {
    const { isLeader, plan, failed, nowMs } = this.#options
    if (!isLeader()) {
      failed(undefined)
      return this.invalidate()
    }
    if (this.#isRunning || nowMs() < this.#dueMs) return
    this.#isRunning = true
    this.#dueMs = nowMs() + REVIEW_MS
    const failures: string[] = []
    const attempt = async (what: string, request: () => Promise<void>): Promise<void> => {
      if (isLeader()) await request().catch((error: unknown) => failures.push(`${what}: ${failureText(error)}`))
    }
    try {
      const { changes, problems } = await inTimeSlices(workOf(await plan()))
      const notices = this.#events.due(problems, nowMs())
      await inParallel(changes, (decision) =>
        attempt(`the status of ${decision.service.key}`, () => this.#write(decision, notices)),
      )
      await inParallel(notices, (notice) =>
        attempt(`an Event for ${notice.service.key}`, () => this.#events.create(notice, nowMs())),
      )
    } finally {
      this.#isRunning = false
    }
    if (failures.length > 0) this.#dueMs = Math.min(this.#dueMs, nowMs() + RETRY_MS)
    failed(failures[0])
  }

  async #write(decision: Decision, notices: ServiceNotice[]): Promise<void> {
    const { client, noteWritten } = this.#options
    const { service, addresses } = decision
    const [namespace, name] = service.key.split('/')
    const patch = async (metadata: object, status: object): Promise<void> =>
      noteWritten(
        await client.request('PATCH', `/api/v1/namespaces/${namespace}/services/${name}/status`, { metadata, status }),
      )
    try {
      await patch({ resourceVersion: service.resourceVersion }, statusOf(decision))
    } catch (error) {
      if (!hasStatus(error, 404, 409)) throw error
      // The Service has changed or is gone. The watch reports that, which leads to a new decision. But a Service must
      // not be able to stay on another's port by changing all the time.
      if (hasStatus(error, 409) && isEviction(decision))
        await patch({ uid: service.uid }, statusOf({ addresses: [], ports: [] }))
      return
    }
    const added = [...new Set(addresses).difference(new Set(service.assigned.addresses))]
    if (added.length > 0) notices.push({ service, reason: 'AddressAssigned', message: `assigned ${someOf(added)}` })
  }
}

/** Whether the Service loses all its addresses because of its ports. */
function isEviction({ service: { assigned }, addresses, problems }: Decision): boolean {
  const isRefused = problems.some(({ reason }) => reason === 'PortConflict' || reason === 'LimitExceeded')
  return isRefused && assigned.addresses.length > 0 && new Set(addresses).isDisjointFrom(new Set(assigned.addresses))
}

function* workOf(decisions: readonly Decision[]): Steps<{ changes: Decision[]; problems: ServiceNotice[] }> {
  const [changes, problems]: [Decision[], ServiceNotice[]] = [[], []]
  for (const decision of decisions) {
    if (isChange(decision)) changes.push(decision)
    for (const problem of decision.problems) problems.push({ ...problem, service: decision.service })
    yield
  }
  return { changes, problems }
}

async function inParallel<T>(items: readonly T[], work: (item: T) => Promise<void>): Promise<void> {
  const queue = items.values()
  const worker = async (): Promise<void> => {
    for (const item of queue) await work(item)
  }
  await Promise.all(Array.from({ length: REQUESTS_MAX }, worker))
}
