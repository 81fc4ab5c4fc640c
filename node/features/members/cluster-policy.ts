/**
 * The cluster's active balancing policy: the one most recently set on any node, or the one in this node's
 * configuration if none was set since the last reset.
 *
 * A policy received by gossip is saved to disk and passed to the control plane. Peers can query whether
 * it is in effect. A policy from a newer version that cannot be parsed is relayed but not applied.
 */
import type { Topic } from '../../../gossip/topic.ts'
import type { Member, Membership, Setting } from '../../../gossip/types.ts'
import { TokenBucket } from '../../../system/token-bucket.ts'
import type { PolicyJson } from '../../base/schema/control-api.ts'
import { parseJson } from '../../base/bounded-json.ts'
import { messageOf, NodeError } from '../../base/errors.ts'
import type { EventLog } from '../../base/event-log.ts'
import { Saver } from '../../host/files/saver.ts'
import type { Logger } from '../../base/log.ts'
import {
  POLICY_ASKED_MAX,
  POLICY_JSON,
  POLICY_SETTING,
  changedPolicy,
  isPolicyReset,
  policyBytes,
  policyDifference,
  policyFrom,
  policyStateSchema,
  type PolicyValue,
} from './policy-setting.ts'
import type { SettingsFile } from './settings-file.ts'
import type { Warnings } from '../../base/warnings.ts'

/**
 * RPC that returns a member's active policy version. The request is empty, and any payload from a newer version is
 * ignored.
 */
export const TOPIC_POLICY: Topic<true> = {
  name: 'policy.stand',
  requestBytes: 1_024,
  responseBytes: 4_096,
  read: () => true,
}
const ASK_MS = 1_000
/** Burst and rate limit for policy change events. Any member can set the policy, but operators do so rarely. */
const EVENTS_BURST = 16
const EVENTS_PER_SECOND_MAX = 0.1
/** Delay of the event if the writer's name is unknown. A setting can arrive before its writer's member record. */
const WRITER_WAIT_MS = 3_000

export interface ClusterPolicyOptions {
  /** The policy from the configuration file. */
  initial: PolicyValue
  membership: Membership
  file: SettingsFile
  /** Monotonic clock, ms. */
  nowMs: () => number
  eventLog: EventLog
  log: Logger
  warnings: Warnings
}

/** The consumer of the policy: the control plane. */
export interface PolicyUser {
  setPolicy(policy: PolicyValue): void
  /** Whether the datapath is running a snapshot built with the latest policy. */
  isInForce(): boolean
}

/** Parses a member's response to TOPIC_POLICY. Returns undefined if it is invalid. */
export function readPolicyState(answer: Uint8Array): PolicyState | undefined {
  return policyStateSchema.safeParse(parseJson(answer, POLICY_JSON)).data
}

type PolicyState = { version: number; writer: string | null; inForce: boolean }

export class ClusterPolicy {
  readonly #options: ClusterPolicyOptions
  #policy: PolicyValue
  #configured: PolicyValue
  /** The latest cluster setting, which may be a reset. */
  #setting: Setting | undefined
  #isSet = false
  #user: PolicyUser | undefined
  readonly #saver: Saver
  readonly #eventLimit: TokenBucket
  /** Delayed changes to be logged as one event: the policy before them, and their number. */
  #untold: { before: PolicyValue; count: number; timer: NodeJS.Timeout } | undefined
  /** The most recent disk write. */
  #saving: Promise<void> = Promise.resolve()

  constructor(options: ClusterPolicyOptions) {
    this.#options = options
    this.#eventLimit = new TokenBucket(EVENTS_PER_SECOND_MAX, EVENTS_BURST)
    this.#policy = this.#configured = options.initial
    const { membership, file, log, warnings } = options
    this.#saver = new Saver({
      write: () => file.save(membership.settings()),
      about: 'settings-file',
      harm: 'cannot save the cluster settings',
      log,
      warnings,
    })
    // A saved policy is no change, so it gets no event.
    for (const setting of membership.settings()) this.#take(setting)
    membership.onSetting((setting) => this.#receive(setting))
    membership.onAsk(TOPIC_POLICY, () => new TextEncoder().encode(JSON.stringify(this.#stand())))
  }

  /** Sets the policy from the configuration file. It applies only while no cluster-wide policy is set. */
  setInitial(policy: PolicyValue): void {
    this.#configured = policy
    if (this.#isSet) return
    this.#policy = policy
    this.#user?.setPolicy(policy)
  }

  get policy(): PolicyValue {
    return this.#policy
  }

  /** Whether a cluster-wide policy is set. It overrides all configuration files. */
  get isSet(): boolean {
    return this.#isSet
  }

  /** Called at shutdown. Makes a last attempt to save unsaved settings. */
  async stop(): Promise<void> {
    clearTimeout(this.#untold?.timer)
    await this.#saver.stop({ once: true })
  }

  /** Registers the consumer and passes it the current policy and all later changes. */
  follow(user: PolicyUser): void {
    this.#user = user
    user.setPolicy(this.#policy)
  }

  /**
   * Sets the policy for the whole cluster. Resolves once it is saved on this node's disk.
   * @param force apply the change even if it breaks existing connections
   * @throws NodeError E_USAGE, E_POLICY_DISTURBS, or E_FILE_UNWRITABLE if the policy was set but not saved
   */
  async write(change: Readonly<Record<string, unknown>>, force: boolean): Promise<PolicyJson> {
    return this.#publish(changedPolicy(this.#policy, change), false, force)
  }

  /** Returns every node to the policy in its configuration file. Resolves and throws like `write`. */
  async reset(force: boolean): Promise<PolicyJson> {
    return this.#publish(this.#configured, true, force)
  }

  async #publish(policy: PolicyValue, isReset: boolean, force: boolean): Promise<PolicyJson> {
    if (this.#policy.name === 'hash' && policy.name !== 'hash' && !force) {
      throw new NodeError(
        'E_POLICY_DISTURBS',
        `switching the policy from hash to ${policy.name} would break redirected connections`,
      )
    }
    this.#options.membership.writeSetting(POLICY_SETTING, policyBytes(policy, isReset))
    try {
      await this.#saving
    } catch (error) {
      const why = messageOf(error)
      throw new NodeError('E_FILE_UNWRITABLE', `the policy is set, but could not be saved on this node: ${why}`, {
        cause: error,
      })
    }
    return this.show()
  }

  /** Returns the policy and, for each member that can be queried, whether the policy is in effect there. */
  async show(): Promise<PolicyJson> {
    const { membership } = this.#options
    const members = membership.members().filter(({ status }) => status === 'alive' || status === 'suspect')
    const asked = members.length <= POLICY_ASKED_MAX ? members : members.filter(({ self }) => self)
    const stands = await Promise.all(asked.map((member) => this.#standOf(member)))
    const setting = this.#isSet ? this.#setting : undefined
    return {
      policy: { ...this.#policy },
      version: setting?.version ?? 0,
      setBy: setting === undefined ? null : { id: setting.writer, name: this.#nameOf(setting) ?? null },
      setAt: setting?.wallMs ?? null,
      heardAgeMs: setting === undefined ? null : Math.max(0, Math.round(this.#options.nowMs() - setting.heardAtMs)),
      members: members.map(({ record }) => ({
        name: record.name,
        inStep: this.#isInStep(stands[asked.findIndex((one) => one.record.id === record.id)]),
      })),
    }
  }

  #stand(): PolicyState {
    const { version = 0, writer = null } = this.#setting ?? {}
    return { version, writer, inForce: this.#user?.isInForce() ?? false }
  }

  async #standOf({ record }: Member): Promise<PolicyState | undefined> {
    try {
      const answer = await this.#options.membership.ask(record.id, TOPIC_POLICY, new Uint8Array(0), ASK_MS)
      return readPolicyState(answer)
    } catch {
      return undefined
    }
  }

  /** Whether this node's policy is in effect on a member. Null if the member did not respond. */
  #isInStep(stand: PolicyState | undefined): boolean | null {
    if (stand === undefined) return null
    const own = this.#stand()
    return stand.version === own.version && stand.writer === own.writer && stand.inForce
  }

  #receive(setting: Setting): void {
    this.#saving = this.#saver.save()
    const before = this.#policy
    if (this.#take(setting)) this.#reportLater(before, setting)
  }

  /** @returns whether the setting was applied */
  #take(setting: Setting): boolean {
    if (setting.name !== POLICY_SETTING) return false
    const { warnings } = this.#options
    const policy = policyFrom(setting.value)
    if (policy === undefined) {
      const by = this.#nameOf(setting) ?? setting.writer
      const text =
        `this node does not support the policy set by ${by} (version ${setting.version}) ` +
        `and keeps using ${this.#policy.name}`
      warnings.raise('policy-unsupported', text, { event: 'policy-unknown' })
      return false
    }
    warnings.clear('policy-unsupported')
    this.#setting = setting
    this.#isSet = !isPolicyReset(setting.value)
    this.#policy = this.#isSet ? policy : this.#configured
    this.#user?.setPolicy(this.#policy)
    return true
  }

  #nameOf({ writer }: Setting): string | undefined {
    const { membership } = this.#options
    return [...membership.members(), ...membership.forgotten()].find(({ record }) => record.id === writer)?.record.name
  }

  #reportLater(before: PolicyValue, setting: Setting): void {
    const nowMs = this.#options.nowMs()
    const waitMs = this.#nameOf(setting) === undefined ? WRITER_WAIT_MS : 0
    if (this.#untold !== undefined) this.#untold.count++
    else if (waitMs === 0 && this.#eventLimit.take(nowMs)) this.#report(before, setting, 1)
    else {
      const report = (): void => {
        const { before: first, count } = this.#untold!
        this.#untold = undefined
        this.#eventLimit.take(this.#options.nowMs())
        this.#report(first, this.#setting!, count)
      }
      const timer = setTimeout(report, Math.max(waitMs, this.#eventLimit.readyAtMs(nowMs) - nowMs)).unref()
      this.#untold = { before, count: 1, timer }
    }
  }

  #report(before: PolicyValue, setting: Setting, count: number): void {
    const member = this.#nameOf(setting)
    const others = count === 1 ? '' : `; ${count - 1} intermediate changes not logged`
    const why = `${policyDifference(before, this.#policy)}, version ${setting.version}, ${this.#isSet ? 'set' : 'reset'} by ${member ?? setting.writer}${others}`
    this.#options.eventLog.record({ type: 'policy', ...(member === undefined ? {} : { member }), why })
  }
}
