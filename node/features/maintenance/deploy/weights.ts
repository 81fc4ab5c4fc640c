/** Run-time weights: this node's fixed shares of the new connections of its services (`dpr node weight`). */
import { z } from 'zod'
import { createTurns } from '../../../../system/turns.ts'
import type { RecordPublisher } from '../../members/record-publisher.ts'
import type { WeightJson, WeightsJson } from '../../../base/schema/deploy-api.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { EventLog } from '../../../base/event-log.ts'
import { stateOn } from '../../../state/service-state.ts'
import { requireLocalService } from './local-service.ts'
import { StoredState, type StateOptions } from './stored-state.ts'

/** Percentages by service name. */
const weightsSchema = z.array(z.tuple([z.string(), z.number().min(0).max(100)]))

export interface WeightsOptions extends StateOptions {
  control: { latest(): ClusterState }
  record: Pick<RecordPublisher, 'setShares'>
  eventLog: Pick<EventLog, 'record'>
}

export class Weights {
  readonly #options: WeightsOptions
  readonly #inTurn = createTurns()
  readonly #stored: StoredState<z.infer<typeof weightsSchema>>

  /** Applies the stored weights. Create it before the node starts serving. */
  constructor(options: WeightsOptions) {
    this.#options = options
    this.#stored = new StoredState('weights.json', weightsSchema, options)
    if (this.#stored.value !== undefined) this.#apply()
  }

  list(): WeightsJson {
    return weightsOf(this.#options.control.latest())
  }

  /**
   * Sets or clears this node's weight for a service.
   * @param percent null clears the weight
   * @throws NodeError E_USAGE, E_FILE_UNWRITABLE; nothing has changed then
   */
  set(name: string, percent: number | null): Promise<WeightsJson> {
    return this.#inTurn(() => this.#set(name, percent))
  }

  async #set(name: string, percent: number | null): Promise<WeightsJson> {
    const clusterState = this.#options.control.latest()
    const names = clusterState.stored.table.all.map((service) => service.name)
    const weights = new Map(this.#stored.value)
    if (percent !== null || !(names.includes(name) || weights.has(name))) requireLocalService(clusterState, name)
    if (percent === null) weights.delete(name)
    else weights.set(name, percent)
    // Drop the weights of removed services, which limits the size of the file.
    await this.#stored.commit([...weights].filter(([each]) => names.includes(each)))
    this.#apply()
    const why = percent === null ? `fixed share of ${name} cleared` : `fixed share of ${name} set to ${percent}%`
    this.#options.eventLog.record({ type: 'policy', why })
    return this.list()
  }

  #apply(): void {
    this.#options.record.setShares(new Map(this.#stored.value?.map(([name, percent]) => [name, percent / 100])))
  }
}

function weightsOf({ services, known }: ClusterState): WeightsJson {
  const live = known.filter(({ status }) => status === 'alive' || status === 'suspect')
  const warnings: string[] = []
  const weights = services.states.flatMap((state) => {
    const { name } = state.service
    const running = live.filter((one) => stateOn(state, one)?.runs)
    const fixed = running.flatMap((one): WeightJson[] => {
      const { self, record } = one.member
      const { share } = stateOn(state, one)!
      return share === undefined ? [] : [{ service: name, node: record.name, self, percent: toTenths(100 * share) }]
    })
    const sum = toTenths(fixed.reduce((total, { percent }) => total + percent, 0))
    const total = `the fixed shares of ${name} add up to ${sum}%`
    if (sum > 100) warnings.push(`${total}, so they are scaled to 100%, and nodes without one get no connections`)
    else if (fixed.length > 0 && fixed.length === running.length && sum < 100)
      warnings.push(`${total}, but these nodes get all connections, because no other node runs the service`)
    return fixed
  })
  return { weights, warnings }
}

function toTenths(percent: number): number {
  return Math.round(10 * percent) / 10
}
