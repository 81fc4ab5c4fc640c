/** `dpr config rotate-cluster-key`: replaces the cluster key on the nodes that the operator confirms. */
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { Command, Flags } from '@oclif/core'
import { loadConfig } from '../../../node/base/config/config.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { someOf } from '../../../node/base/format.ts'
import { escapeInvisible } from '../../../node/base/text.ts'
import { RotationCoordinator, type RotationJson } from '../../../node/features/configuration/rotation/coordinator.ts'
import { ASK_MS, type RotationMember } from '../../../node/features/configuration/rotation/messages.ts'
import { CONTROL_SOCKET, controlGet, controlPost } from '../../../node/interfaces/api/control-client.ts'
import { operatorKeyFileBeside, operatorKeyFlag, readOperatorKey } from '../../operator-key.ts'
import { responseText } from '../../output.ts'
import { configFlags } from '../../socket-flags.ts'

export default class RotateClusterKey extends Command {
  static override summary = 'Replace the cluster key on all nodes, without downtime.'
  static override description =
    'Lists the members and asks for confirmation. Only confirmed nodes get the new key. The old key stays valid while ' +
    'a node is away. The command needs the operator key, and resumes an unfinished rotation, also on another node. ' +
    'After a finished rotation, it replaces the key again.'
  static override examples = ['<%= config.bin %> config rotate-cluster-key']
  static override flags = {
    nodes: Flags.string({
      summary: 'confirm these node ids; other members are disconnected',
      helpValue: 'ID,...',
      multiple: true,
    }),
    yes: Flags.boolean({ summary: 'confirm all listed members, unless --nodes is given' }),
    force: Flags.boolean({
      summary: 'retire the old key although nodes are away, which locks them out',
      default: false,
    }),
    'dry-run': Flags.boolean({ summary: 'check the nodes, but change nothing', default: false }),
    key: operatorKeyFlag,
    json: Flags.boolean({ summary: 'print the result as JSON' }),
    ...configFlags,
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(RotateClusterKey)
    const { force, 'dry-run': dryRun, config: file } = flags
    const socket =
      flags.socket ?? join(loadConfig({ file, env: process.env, flags: {} }).runtimeDirectory, CONTROL_SOCKET)
    const members = () => controlGet<RotationMember[]>(socket, '/v1/cluster-key/members')
    const listed = await members()
    const key = await readOperatorKey(flags.key ?? operatorKeyFileBeside(file))
    const confirmed = flags.nodes === undefined ? listed.map(({ id }) => id) : parseIds(flags.nodes, listed)
    if (flags.nodes === undefined && !flags.yes && !dryRun) await this.#confirm(listed)
    const result = await new RotationCoordinator({
      members,
      ask: (id, request) => controlPost(socket, '/v1/cluster-key/relay', { id, ...request }, 2 * ASK_MS),
      sleep,
      key,
      listed,
      confirmed,
      force,
      dryRun,
    }).run()
    this.log(responseText(result, flags.json, resultText))
    if (result.waitingFor.length === 0) return
    const outcome = `the old key ${dryRun ? 'would not be' : 'is not'} retired`
    throw new NodeError('E_ROTATION_WAITING', `${outcome}: waiting for ${someOf(result.waitingFor)}`)
  }

  async #confirm(listed: readonly RotationMember[]): Promise<void> {
    const rows = listed.map((one) => ({ ...one, state: one.isAway ? 'away' : 'alive' }))
    this.logToStderr(nodeLines(rows).join('\n'))
    if (process.stdin.isTTY && !process.stdin.readableEnded) {
      process.stderr.write('Send a new cluster key to these nodes? [y/N] ')
      const lines = createInterface({ input: process.stdin })
      const answer = await new Promise<string>((resolve) =>
        lines.once('line', resolve).once('close', () => resolve('')),
      )
      lines.close()
      if (/^y(?:es)?$/iu.test(answer.trim())) return
    }
    throw new NodeError('E_USAGE', 'the nodes were not confirmed, and nothing was changed', {
      remedy: 'verify the ids, then pass --nodes ID,... or, for all of them, --yes',
    })
  }
}

/** Names are not accepted, because any member can choose its name. */
function parseIds(values: readonly string[], listed: readonly RotationMember[]): string[] {
  const ids = [...new Set(values.flatMap((value) => value.match(/[^\s,]+/gu) ?? []))]
  const remedy = 'dpr config rotate-cluster-key --dry-run lists the ids'
  const unknown = ids.filter((id) => !listed.some((one) => one.id === id)).map((id) => id.slice(0, 64))
  if (unknown.length > 0) throw new NodeError('E_USAGE', `no member has the id ${someOf(unknown)}`, { remedy })
  if (listed.some(({ id, self }) => self && ids.includes(id))) return ids
  throw new NodeError('E_USAGE', '--nodes must include this node, which relays the new key', { remedy })
}

function nodeLines(nodes: readonly { name: string; id: string; state: string }[]): string[] {
  const width = Math.max(...nodes.map(({ name }) => name.length))
  return nodes.map(({ name, id, state }) => escapeInvisible(`${name.padEnd(width)}  ${id}  ${state}`))
}

function resultText({ nodes, dryRun, retired, resumed, oldKey, newKey }: RotationJson): string {
  const lines = nodeLines(nodes)
  if (dryRun) lines.push('Dry run: nothing was changed.')
  if (!retired) return lines.join('\n')
  lines.push(`The cluster key is now ${newKey}, and ${oldKey} is retired. Replace join tokens and copies of the key.`)
  if (resumed) lines.push('This finished an earlier rotation. To revoke tokens created since it began, rotate again.')
  const others = nodes.flatMap(({ name, state }) => (state === 'rotated' ? [] : name))
  if (others.length > 0)
    lines.push(`Not rotated: ${someOf(others)}. Copy the key file there and restart, or keep the daemon stopped.`)
  return lines.join('\n')
}
