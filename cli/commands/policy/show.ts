/** `dpr policy show`: shows the cluster's balancing policy, who set it, and which nodes have applied it. */
import { setTimeout as sleep } from 'node:timers/promises'
import { Command } from '@oclif/core'
import type { PolicyJson } from '../../../node/base/schema/control-api.ts'
import { controlGet, controlPost } from '../../../node/interfaces/api/control-client.ts'
import { POLICY_ASKED_MAX } from '../../../node/features/members/policy-setting.ts'
import { duration } from '../../../node/base/format.ts'
import { responseText } from '../../output.ts'
import { socketFlags } from '../../socket-flags.ts'
import { factTable, terminalWidth } from '../../tables.ts'

/** How long to wait for all nodes to apply a change. If all nodes are reachable, they apply it within 2 s. */
const WAIT_MS = 2_000
const POLL_MS = 100

export default class PolicyShow extends Command {
  static override summary = 'Show the balancing policy, who set it, and which nodes have applied it.'
  static override flags = { ...socketFlags }

  override async run(): Promise<void> {
    const { json, socket } = (await this.parse(PolicyShow)).flags
    const policy = await controlGet<PolicyJson>(socket, '/v1/policy')
    this.log(responseText(policy, json, (answer) => renderPolicy(answer, terminalWidth())))
  }
}

/** Posts a change, and returns the policy once all nodes have applied it or the wait is over. */
export async function changePolicy(socket: string, route: string, body: Record<string, unknown>): Promise<PolicyJson> {
  let policy = await controlPost<PolicyJson>(socket, route, body)
  for (let waitedMs = 0; waitedMs < WAIT_MS && !isEverywhere(policy); waitedMs += POLL_MS) {
    await sleep(POLL_MS)
    policy = await controlGet<PolicyJson>(socket, '/v1/policy')
  }
  return policy
}

function isEverywhere({ members }: PolicyJson): boolean {
  return members.every(({ inStep }) => inStep === true || (inStep === null && members.length > POLICY_ASKED_MAX))
}

export function renderPolicy(answer: PolicyJson, width = Infinity): string {
  const { policy, version, setBy, setAt, heardAgeMs, members } = answer
  const by = setBy === null ? "this node's configuration" : (setBy.name ?? setBy.id)
  const when = setAt === null ? '' : ` at ${new Date(setAt).toISOString()}, received ${duration(heardAgeMs ?? 0)} ago`
  return factTable(
    [
      ['policy', policy.name],
      ['tolerance', String(policy.tolerance)],
      ['z', String(policy.z)],
      ['minLoad', String(policy.minLoad)],
      ['slowStartMs', String(policy.slowStartMs)],
      ['version', String(version)],
      ['set by', `${by}${when}`],
      ['applied on', inForce(members)],
    ],
    width,
  )
}

/** Lists which nodes have applied the policy, for example `3 of 5 nodes; pending: h3; unknown: h4`. */
function inForce(members: PolicyJson['members']): string {
  const names = (wanted: boolean | null): string =>
    members
      .filter(({ inStep }) => inStep === wanted)
      .map(({ name }) => name)
      .join(', ')
  const count = members.filter(({ inStep }) => inStep === true).length
  const [behind, silent] = [names(false), names(null)]
  // In a large cluster, the daemon does not ask its peers whether they have applied the policy.
  const isLarge = members.length > POLICY_ASKED_MAX
  const unasked = isLarge ? members.filter(({ inStep }) => inStep === null).length : undefined
  return [
    `${count} of ${members.length} nodes`,
    ...(behind === '' ? [] : [`pending: ${behind}`]),
    ...(silent === '' ? [] : [unasked === undefined ? `unknown: ${silent}` : `${unasked} not queried`]),
  ].join('; ')
}
