/** `dpr node weight`: sets, clears and lists the fixed shares of services. */
import { Args, Command, Flags } from '@oclif/core'
import { controlGet, controlPost } from '../../../node/interfaces/api/control-client.ts'
import type { WeightsJson } from '../../../node/base/schema/deploy-api.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { escapeInvisible } from '../../../node/base/text.ts'
import { responseText } from '../../output.ts'
import { socketFlags } from '../../socket-flags.ts'
import { terminalWidth, textTable } from '../../tables.ts'

export default class NodeWeight extends Command {
  static override summary = "Give this node a fixed share of a service's new connections."
  static override description =
    'The share applies under any policy, and the other nodes split the rest. It survives restarts and reboots. ' +
    'Existing connections are not affected. Without arguments, lists the fixed shares of all nodes.'
  static override examples = [
    '<%= config.bin %> node weight web 5%',
    '<%= config.bin %> node weight web --clear',
    '<%= config.bin %> node weight',
  ]
  static override args = {
    service: Args.string({ description: 'name of the service, such as web or tcp/80', ignoreStdin: true }),
    percent: Args.string({ description: 'from 0 to 100, with at most one decimal', ignoreStdin: true }),
  }
  static override flags = {
    clear: Flags.boolean({ summary: "remove the fixed share, so that the policy determines this node's share again" }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(NodeWeight)
    const { service } = args
    const isList = service === undefined && !flags.clear
    const isChange = service !== undefined && (args.percent === undefined ? flags.clear : !flags.clear)
    if (!isList && !isChange) {
      throw new NodeError('E_USAGE', 'a change needs a service, and either a percentage or --clear', {
        remedy: 'use dpr node weight SERVICE PERCENT, or dpr node weight SERVICE --clear',
      })
    }
    const percent = args.percent === undefined ? null : percentOf(args.percent)
    const response = isList
      ? await controlGet<WeightsJson>(flags.socket, '/v1/weights')
      : await controlPost<WeightsJson>(flags.socket, '/v1/weights', { service, percent })
    this.log(responseText(response, flags.json, renderWeights))
    if (!flags.json) for (const warning of response.warnings) this.logToStderr(`warning: ${escapeInvisible(warning)}`)
  }
}

function percentOf(text: string): number {
  const percent = Number(/^(\d+(?:\.\d)?)\s*%?$/u.exec(text)?.[1])
  if (percent <= 100) return percent
  throw new NodeError('E_USAGE', `the share is ${JSON.stringify(text)}`, {
    remedy: 'use a percentage from 0 to 100 with at most one decimal, such as 5 or 0.5%',
  })
}

function renderWeights({ weights }: WeightsJson): string {
  if (weights.length === 0) return 'no fixed shares are set'
  return textTable(
    [{ title: 'SERVICE' }, { title: 'NODE' }, { title: 'WEIGHT', align: 'right' }],
    weights.map(({ service, node, percent }) => [service, node, `${percent}%`]),
    terminalWidth(),
  )
}
