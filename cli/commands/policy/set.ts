/**
 * `dpr policy set`: changes the balancing policy of the running cluster. Existing connections keep their backend node.
 */
import { Args, Command, Flags } from '@oclif/core'
import { POLICY_NAMES } from '../../../node/base/config/keys.ts'
import { responseText } from '../../output.ts'
import { terminalWidth } from '../../tables.ts'
import { socketFlags } from '../../socket-flags.ts'
import { changePolicy, renderPolicy } from './show.ts'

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
    'min-load': Flags.string({
      summary: 'load below which nothing is redirected; ignored with the default load source',
      helpValue: 'NUMBER',
    }),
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
    // The daemon reads the texts as it does those of a file.
    const change = { name: args.name, tolerance, z, minLoad, slowStartMs }
    const policy = await changePolicy(socket, '/v1/policy', { change, force })
    this.log(responseText(policy, json, (answer) => renderPolicy(answer, terminalWidth())))
  }
}
