/** `dpr trace`: explains how the running datapath would handle a packet of a given flow. */
import { Args, Command, Flags } from '@oclif/core'
import type { TracedPacketJson, TraceJson } from '../../node/base/schema/flow-api.ts'
import { controlGet, controlLines } from '../../node/interfaces/api/control-client.ts'
import {
  checkFollowable,
  FOLLOW_SECONDS_DEFAULT,
  followSeconds,
  queryOf,
  traceRequest,
} from '../../node/interfaces/api/flow-request.ts'
import { verdictAction, traceFacts } from '../../node/interfaces/status/trace-text.ts'
import { escapeInvisible } from '../../node/base/text.ts'
import type { Paint } from '../../node/base/format.ts'
import { responseText, paint, printLines, parseResponse } from '../output.ts'
import { socketFlags } from '../socket-flags.ts'
import { factTable, terminalWidth } from '../tables.ts'

export default class Trace extends Command {
  static override summary = 'Explain how this node would handle a client or one of its flows (dry run).'
  static override examples = [
    '<%= config.bin %> trace 10.9.0.9 10.1.0.101:80',
    '<%= config.bin %> trace 10.9.0.9:40000 10.1.0.101:80 --follow --seconds 10',
    '<%= config.bin %> trace 10.9.0.9:5353 10.1.0.101:53 --protocol udp --json',
  ]
  static override args = {
    client: Args.string({ description: 'ADDRESS of the client, or ADDRESS:PORT for one flow', required: true }),
    published: Args.string({ description: 'service ADDRESS:PORT (a VIP or node IP)', required: true }),
  }
  static override flags = {
    protocol: Flags.string({ summary: 'tcp or udp', helpValue: 'NAME', default: 'tcp' }),
    follow: Flags.boolean({ summary: "then show the flow's packets as the datapath processes them" }),
    seconds: Flags.string({
      summary: `how long to follow; default: ${FOLLOW_SECONDS_DEFAULT}`,
      helpValue: 'NUMBER',
      dependsOn: ['follow'],
    }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(Trace)
    const params = { ...args, protocol: flags.protocol }
    const request = traceRequest(params, (name) => (name === 'protocol' ? '--protocol' : name.toUpperCase()))
    if (flags.follow) checkFollowable(request)
    const seconds = followSeconds(flags.seconds ?? String(FOLLOW_SECONDS_DEFAULT), () => '--seconds')
    if (!flags.follow || !flags.json) {
      const trace = await controlGet<TraceJson>(flags.socket, `/v1/trace?${queryOf(params)}`)
      this.log(responseText(trace, flags.json, (answer) => renderTrace(answer, paint, terminalWidth())))
    }
    if (!flags.follow) return
    const query = queryOf({ ...params, follow: String(seconds) })
    const lines = controlLines(flags.socket, `/v1/trace?${query}`)
    await printLines(flags.json ? filled(lines) : rendered(lines))
  }
}

/** Skips the blank keepalive lines. */
async function* filled(lines: AsyncIterable<string>): AsyncGenerator<string, void> {
  for await (const line of lines) if (line !== '') yield escapeInvisible(line)
}

async function* rendered(lines: AsyncIterable<string>): AsyncGenerator<string, void> {
  for await (const line of filled(lines)) yield renderSighting(parseResponse(line) as TracedPacketJson)
}

export function renderTrace(trace: TraceJson, paint: Paint, width = Infinity): string {
  return factTable(traceFacts(trace, paint), width)
}

/** Formats one traced packet: time, TCP flags, size and verdict. */
export function renderSighting(sighting: TracedPacketJson): string {
  const { at, flags, bytes, verdict, to, reason: why, fromMember, tunnelled, missed } = sighting
  const time = new Date(at).toISOString().slice(11, 23)
  const from = tunnelled ? ' (from a peer, tunneled)' : fromMember ? ' (from a peer)' : ''
  const text = `${verdictAction({ verdict, to })}${why === null ? '' : `: ${why}`}${from}`
  const more = missed > 0 ? `\n${missed} more packets not shown` : ''
  return `${time}  ${flags.padEnd(3)} ${String(bytes).padStart(6)} bytes  ${text}${more}`
}
