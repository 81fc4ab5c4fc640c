/**
 * `dpr policy set`: changes the balancing policy of the running cluster. Existing connections keep their backend node.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { Args, Command, Flags } from '@oclif/core'
import { POLICY_NAMES } from '../../../node/config/keys.ts'
import type { PolicyJson } from '../../../node/schema/control-api.ts'
import { controlGet, controlPost } from '../../../node/api/control-client.ts'
import { numberOrText } from '../../../node/members/policy-setting.ts'
import { responseText } from '../../output.ts'
import { terminalWidth } from '../../tables.ts'
import { socketFlags } from '../../socket-flags.ts'
import { isEverywhere, renderPolicy } from './show.ts'

/** How long to wait for all nodes to apply the policy. If all nodes are reachable, they apply it within 2 s. */
const WAIT_MS = 2_000
const POLL_MS = 100

export default class PolicySet extends Command {
  static override summary = 'Set the cluster-wide balancing policy. Omitted settings keep their values.'
  static override examples = [
    '<%= config.bin %> policy set ring',
    '<%= config.bin %> policy set above-average --tolerance 0.1 --z 2',
  ]
  static override args = {
    name: Args.string({ description: `one of ${POLICY_NAMES.join(', ')}`, required: true }),
  }
  static override flags = {
    tolerance: Flags.string({
      summary: "fraction by which a node's load may exceed the average before it redirects",
      helpValue: 'NUMBER',
    }),
    z: Flags.string({
      summary: 'additional tolerance for random arrivals, in standard deviations',
      helpValue: 'NUMBER',
    }),
    'min-load': Flags.string({ summary: 'load below which nothing is redirected', helpValue: 'NUMBER' }),
    'slow-start-ms': Flags.string({
      summary: 'ramp-up time for a node that joined or recovered, in ms',
      helpValue: 'NUMBER',
    }),
    force: Flags.boolean({
      summary: 'switch away from the hash policy even though this breaks redirected connections',
    }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(PolicySet)
    const { tolerance, z, 'min-load': minLoad, 'slow-start-ms': slowStartMs, force, json, socket } = flags
    const numbers = Object.entries({ tolerance, z, minLoad, slowStartMs }).flatMap(([key, text]) =>
      text === undefined ? [] : [[key, numberOrText(text)] as const],
    )
    const change = { name: args.name, ...Object.fromEntries(numbers) }
    let policy = await controlPost<PolicyJson>(socket, '/v1/policy', { change, force })
    for (let waitedMs = 0; waitedMs < WAIT_MS && !isEverywhere(policy); waitedMs += POLL_MS) {
      await sleep(POLL_MS)
      policy = await controlGet<PolicyJson>(socket, '/v1/policy')
    }
    this.log(responseText(policy, json, (answer) => renderPolicy(answer, terminalWidth())))
  }
}
