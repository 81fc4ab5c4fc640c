/** `dpr peers forget`: removes a decommissioned node, and says what becomes of its VIPs. */
import { Args, Command, Flags } from '@oclif/core'
import type { ForgetJson, RecallJson } from '../../../node/base/schema/control-api.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { socketFlags } from '../../socket-flags.ts'
import { jsonText } from '../../output.ts'

export default class PeersForget extends Command {
  static override summary = 'Remove a dead or stopped node from the member list of the whole cluster.'
  static override description =
    'VIPs that no other node lists or keeps are retired ten seconds later, so remove them from DNS first. If the ' +
    'node comes back, it rejoins the cluster.'
  static override examples = ['<%= config.bin %> peers forget web-3', '<%= config.bin %> peers forget web-3 --undo']
  static override args = { name: Args.string({ description: 'node name or id', required: true }) }
  static override flags = {
    force: Flags.boolean({
      summary: 'remove the node even if it is only restarting, which breaks its connections',
      exclusive: ['undo'],
    }),
    undo: Flags.boolean({ summary: 'undo the removal: list the node as dead again and keep serving its VIPs' }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(PeersForget)
    if (flags.undo) return this.#recall(args.name, flags)
    const body = { name: args.name, force: flags.force }
    const answer = await controlPost<ForgetJson>(flags.socket, '/v1/peers/forget', body)
    if (flags.json) return this.log(jsonText(answer))
    const { kept, retired } = answer
    const outcomes = [
      ...retired.map(
        (vip) =>
          `VIP ${vip} is retired, and stops answering in ten seconds; to keep it, repeat the command with --undo`,
      ),
      ...kept.map(
        ({ address, by }) =>
          `VIP ${address} stays in service, although no configuration lists it; add it to published on one node and ` +
          `reload, or run dpr node retire-vip ${address} on ${by}`,
      ),
    ]
    this.log(`${args.name} removed; ${outcomes.join('\n') || 'no VIP is retired'}`)
  }

  async #recall(name: string, { socket, json }: { socket: string; json: boolean }): Promise<void> {
    const answer = await controlPost<RecallJson>(socket, '/v1/peers/recall', { name })
    if (json) return this.log(jsonText(answer))
    const isKept = answer.recalled.some((one) => one.name !== null)
    this.log(
      isKept
        ? `${name} restored to the member list; its VIPs are served`
        : `removal of ${name} undone; it will be listed again once a peer that still has its record gossips it`,
    )
  }
}
