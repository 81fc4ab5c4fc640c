/** Selects the peers and services of the load push (docs/design/load-push.md), and sends what no packet triggers. */
import {
  PUSH_NODES,
  RULE_CONNECTIONS,
  RULE_REQUESTS,
  SCORE_SETS,
} from '../../../../datapath/requests/layout.generated.ts'
import type { PushCounters, PushTable } from '../../../../datapath/requests/push-table.ts'
import type { MeterReading, RequestMeter } from '../../../../datapath/requests/request-meter.ts'
import { PushPace } from '../../../../policy/requests/push-pace.ts'
import { Memo } from '../../../base/memo.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { hashesOf } from '../../../state/name-hashes.ts'
import type { OwnService } from './own-service.ts'
import type { SetHolders } from './set-holders.ts'

export interface PushAccess {
  table: PushTable
  /** The path probe keys; the same array until they change. */
  keys: () => readonly Uint8Array[]
}

const DECISIVE: Readonly<Record<number, 'open' | 'live'>> = { [RULE_CONNECTIONS]: 'open', [RULE_REQUESTS]: 'live' }

export class LoadPush {
  readonly #table: PushTable
  readonly #keys: PushAccess['keys']
  readonly #keysSet = new Memo<void>()
  readonly #meter: RequestMeter
  readonly #followed = new Memo<void>()
  /** By score set. */
  readonly #sets = new Map<number, { service: OwnService; pace: PushPace }>()
  #self = 0

  constructor({ table, keys }: PushAccess, meter: RequestMeter) {
    this.#table = table
    this.#keys = keys
    this.#meter = meter
  }

  get counters(): PushCounters | undefined {
    return this.#meter.isClosed ? undefined : this.#table.counters
  }

  /** @param policy the policy of services that have none of their own */
  follow(
    { known, self, services, membershipState }: ClusterState,
    holders: SetHolders<OwnService>,
    policy: string,
  ): void {
    this.#followed.get([membershipState, services.table, holders, policy], () => {
      const present = known.filter(({ member }) => member.status === 'alive' || member.status === 'suspect')
      const isOn = self.member.record.pushNonce !== undefined && present.length <= PUSH_NODES
      const peers = (isOn ? present : []).flatMap(({ index, member: { record } }) =>
        index === self.index || record.pushNonce === undefined ? [] : { member: index, nonce: record.pushNonce },
      )
      const usesScores = ({ name }: OwnService) =>
        services.table.all.some((one) => one.name === name && (one.policy ?? policy) === 'above-average')
      for (let set = 1; set < SCORE_SETS; set++) {
        const holder = holders[set]
        this.#assign(set, peers.length > 0 && holder !== undefined && usesScores(holder) ? holder : undefined)
      }
      this.#self = self.index
      this.#table.setPeers(this.#sets.size > 0 ? peers.slice(0, PUSH_NODES - 1) : [])
    })
  }

  /** Call it after each reading of the meter. */
  update(readings: MeterReading, nowMs: number): void {
    const keys = this.#keys()
    this.#keysSet.get([keys], () => this.#table.setKeys(keys))
    if (this.#sets.size === 0) return
    this.#table.exchangeClocks(nowMs)
    for (const [set, { service, pace }] of this.#sets) {
      const choice = this.#meter.sets[set]!
      const { connections = 0, brief = 0 } = readings.get(service.name) ?? {}
      const counted = { live: choice.live(this.#self), open: choice.opened(this.#self) }
      const pushed = this.#table.pushed(set)
      const decisive = DECISIVE[choice.fresh.rule]
      const isDue = pace.update({ decisive, counted, pushed, connections, brief, load: service.load }, nowMs)
      this.#table.configure(set, pace)
      if (isDue) this.#table.send(set)
    }
  }

  #assign(set: number, service: OwnService | undefined): void {
    if (service === this.#sets.get(set)?.service) return
    this.#table.setService(set, service === undefined ? 0 : hashesOf(service.name)[0] || 1)
    if (service === undefined) this.#sets.delete(set)
    else this.#sets.set(set, { service, pace: new PushPace() })
  }
}
