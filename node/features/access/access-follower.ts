/** Keeps the nftables copy of the access lists and bans, and `access.json`, current. See docs/design/boot.md. */
import { isDeepStrictEqual } from 'node:util'
import { isAliasAddress } from '../../../system/ip/alias-address.ts'
import type { Logger } from '../../base/log.ts'
import { Memo } from '../../base/memo.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { AccessPlan, AccessTable } from '../../host/boot/access-plan.ts'
import type { Files } from '../../host/files.ts'
import { Saver } from '../../host/files/saver.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { isAnnouncedElsewhere } from '../../state/successors.ts'
import { accessPlanOf, readAccessPlan, saveAccessPlan } from './access-file.ts'
import type { Bans } from './bans.ts'

/** Delay after a failed update. */
const RETRY_MS = 10_000
/** Pause between two updates for changed bans, per ban. Each update rewrites the table, and other programs reread it. */
const PAUSE_MS_PER_BAN = 0.5

export interface AccessFollowerOptions {
  table: AccessTable
  bans: Pick<Bans, 'enforced'>
  files: Files
  stateDirectory: string
  log: Logger
  warnings: Warnings
}

export class AccessFollower {
  readonly #options: AccessFollowerOptions
  readonly #saver: Saver
  readonly #savedIps: string[]
  readonly #planned = new Memo<void>()
  /** Null until the first cluster state, and undefined without lists and bans. */
  #plan: AccessPlan | undefined | null = null
  /** Null while the table's content is unknown. */
  #installed: AccessPlan | undefined | null = null
  #updating = Promise.resolve()
  #dueMs = Infinity
  #nowMs = 0
  #bans: Bans['enforced'] = []
  #bansDueMs = -Infinity

  constructor(options: AccessFollowerOptions) {
    this.#options = options
    this.#savedIps = readAccessPlan(options.files, options.stateDirectory)?.clusterIps ?? []
    const write = () => saveAccessPlan(options.files, options.stateDirectory, this.#plan ?? undefined)
    this.#saver = new Saver({ ...options, write, about: 'access-file', harm: 'the access lists are not saved' })
  }

  follow(state: ClusterState): void {
    const { config, services, plan: hostPlan, addresses, version, nowMs } = state
    this.#nowMs = nowMs
    const { enforced } = this.#options.bans
    if (enforced !== this.#bans && nowMs >= this.#bansDueMs) {
      this.#bans = enforced
      this.#bansDueMs = nowMs + enforced.length * PAUSE_MS_PER_BAN
    }
    this.#planned.get([config, services.table, hostPlan, addresses, version, state.isAwaiting, this.#bans], () => {
      const plan = accessPlanOf(config, services.table, this.#bans, () => {
        const names = hostPlan.interfaces.flatMap(({ name, isWgIngress }) => (isWgIngress ? [] : name))
        return {
          interfaces: names.length > 0 ? names : (this.#plan?.interfaces ?? []),
          vips: hostPlan.vips.filter((address) => !isAliasAddress(address)),
          elsewhere: Object.keys(config.floatingIps?.anchors ?? {}).filter((vip) => isAnnouncedElsewhere(state, vip)),
          device: hostPlan.device,
          clusterIps: [...addresses.flatMap(({ own }) => own ?? []), ...(state.isAwaiting ? this.#savedIps : [])],
        }
      })
      if (isDeepStrictEqual(plan, this.#plan)) return
      this.#plan = plan
      this.#dueMs = nowMs
      void this.#saver.save()
    })
    if (nowMs < this.#dueMs) return
    this.#dueMs = Infinity
    this.#updating = this.#updating.then(() => this.#update())
  }

  async losses(): Promise<string[] | undefined> {
    await this.#updating
    const plan = this.#installed
    const isLost = plan && (await this.#options.table.state(plan)) === 'lost'
    return isLost && plan === this.#plan ? ['nftables table inet dpr_access'] : undefined
  }

  async restore(): Promise<boolean> {
    await (this.#updating = this.#updating.then(() => this.#update()))
    return this.#installed !== null
  }

  /** Brings the table and the file up to date for the last time, and leaves both in place. */
  async close(state: ClusterState): Promise<void> {
    this.#dueMs = this.#bansDueMs = state.nowMs
    this.follow(state)
    await this.#updating
    await this.#saver.stop({ once: true })
  }

  async #update(): Promise<void> {
    const { table, log, warnings } = this.#options
    const plan = this.#plan
    try {
      const state = await table.state(plan ?? undefined)
      // `dpr node boot --undo --lift-access-lists` has removed the table.
      if (state === 'removed' && this.#installed) return
      if (!plan) await table.remove()
      else if (plan !== this.#installed || state === 'lost') await table.install(plan, false)
      this.#installed = plan
      warnings.clear('host-update-failed', { key: 'access' })
    } catch (error) {
      this.#installed = null
      this.#dueMs = this.#nowMs + RETRY_MS
      if (warnings.raise('host-update-failed', error, { key: 'access' }))
        log.warn({ event: 'host-update-failed', error }, 'failed to copy the access lists to nftables; retrying')
    }
  }
}
