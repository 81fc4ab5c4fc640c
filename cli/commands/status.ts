/** `dpr status`: what this node is doing. */
import { Command } from '@oclif/core'
import type {
  ClusterJson,
  StatusJson,
  AddressJson,
  OwnServiceJson,
  CheckJson,
  EncryptionJson,
  KeyJson,
  PathJson,
} from '../../node/api/control-api.ts'
import { controlGet } from '../../node/api/control-client.ts'
import { pathText } from '../../node/control/path-report.ts'
import { announcing, announcingText } from '../../node/hosts/announcing.ts'
import { requestFacts } from '../../node/hosts/requests.ts'
import { serviceState } from '../../node/hosts/states.ts'
import { VERSION } from '../../node/version.ts'
import { duration, volume, type Paint } from '../../node/words.ts'
import { answerText, paint } from '../output.ts'
import { clusterTable } from '../cluster-table.ts'
import { clusterFlag, socketFlags } from '../socket-flags.ts'
import { factTable, terminalWidth } from '../tables.ts'

export default class Status extends Command {
  static override summary = 'Show what this node, or the whole cluster, is doing: addresses, load, flows, warnings.'
  static override examples = [
    '<%= config.bin %> status',
    '<%= config.bin %> status --cluster',
    '<%= config.bin %> status --json | jq .counters',
  ]
  static override flags = { ...clusterFlag, ...socketFlags }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Status)
    if (flags.cluster) {
      const cluster = await controlGet<ClusterJson>(flags.socket, '/v1/cluster/status')
      this.log(answerText(cluster, flags.json, (answer) => clusterTable(answer, paint, terminalWidth())))
      return
    }
    const status = await controlGet<StatusJson>(flags.socket, '/v1/status')
    this.log(answerText(status, flags.json, (answer) => renderStatus(answer, paint, terminalWidth())))
  }
}

export function renderStatus(status: StatusJson, paint: Paint, width = Infinity): string {
  const { counters } = status
  const facts: [string, string][] = [
    ['node', `${status.name} (${status.id})`],
    ['version', versionText(status, paint)],
    ['policy', status.policy],
    [
      'datapath',
      `${status.datapath}${status.hook === null ? '' : ` at the ${status.hook} hook`}, snapshot ${status.snapshotVersion}`,
    ],
    ...(status.datapathReason ? [['bpf engine', `off: ${status.datapathReason}`] as [string, string]] : []),
    ['steering', paint(status.steering === 'on' ? 'good' : 'bad', status.steering)],
    ['bypass', status.bypass.active ? 'on' : `off: ${status.bypass.reason ?? 'unknown'}`],
    ['workers', workers(status, paint)],
    ...(status.encryption === null ? [] : [['encryption', encryption(status.encryption, paint)] as [string, string]]),
    ['membership', membership(status, paint)],
    ['cluster key', keys(status)],
    ['announces', status.announces.join(', ') || 'nothing'],
    ['homes', status.homes.join(', ') || 'none'],
    ...(status.reachedAt === undefined ? [] : [['reached at', reached(status.reachedAt)] as [string, string]]),
    ...(status.services ? [['services', servicesText(status.services, paint)] as [string, string]] : []),
    ...addressRows(status.addresses, paint),
    ['load', `${status.load.toFixed(2)} by ${status.loadSource} (cluster ${status.clusterLoad.toFixed(2)})`],
    ...activityRows(status, paint),
    ['new flows', `${counters.local} local, ${counters.redirected} redirected, ${counters.received} received`],
    ['packets', packetCounts(status)],
    ...status.checks.map((check): [string, string] => [`check ${check.service}`, checkText(check, paint)]),
    ...pathRows(status.paths, paint),
    ...counted('dropped', status.drops),
    ...counted('event', status.events),
    ...warningRows(status.warnings, paint),
  ]
  return factTable(facts, width)
}

/** The local limit is shown beside the figure that it limits: requests in flight or active flows. */
function activityRows({ requests, activeFlows, localLimit }: StatusJson, paint: Paint): [string, string][] {
  if (requests === undefined)
    return [['active flows', `${activeFlows} (kept here below ${localLimit ?? 'any number'})`]]
  const rows = requestFacts(requests, requests.services, localLimit)
  if (requests.refusing) {
    const text = 'refusing excess new connections: every node responds more slowly than load.refuseAboveMs'
    rows.push(['admission control', paint('bad', text)])
  }
  return [...rows, ['active flows', String(activeFlows)]]
}

/** Tells the daemon's version. A daemon goes on with the one that it was started with, whatever is installed meanwhile. */
function versionText({ version, pid, uptimeMs }: StatusJson, paint: Paint): string {
  const text = `${version}, process ${pid}, up ${duration(uptimeMs)}`
  // A user who may not read the checkout does not know its commit.
  if (version.startsWith(VERSION)) return text
  return `${text}; ${paint('doubtful', `this command is ${VERSION}: the daemon was not restarted since`)}`
}

/** Largest number of addresses that are all shown one by one; of more, only those that are not announced by their home are. */
const ADDRESSES_MAX = 16

function addressRows(addresses: readonly AddressJson[], paint: Paint): [string, string][] {
  const isAway = (one: AddressJson): boolean => announcing(one).wrong !== undefined
  const away = addresses.length <= ADDRESSES_MAX ? addresses : addresses.filter(isAway)
  const shown = away.slice(0, ADDRESSES_MAX)
  const rows = shown.map((one): [string, string] => {
    const { wrong } = announcing(one)
    const text = announcingText(one)
    return [one.address, wrong === undefined ? text : paint(wrong.tone, text)]
  })
  return [...rows, ...others('other addresses', away.length - shown.length, addresses.length - away.length, 'at home')]
}

/** Tells how many rows there would be like those that are shown, and how many are as they should be. */
function others(name: string, like: number, fine: number, how: string): [string, string][] {
  const facts = [like > 0 && `${like} like these`, fine > 0 && `${fine} ${how}`].filter(Boolean)
  return facts.length === 0 ? [] : [[name, facts.join(', ')]]
}

/** Text like `tcp/80, tcp/443 healthy; udp/53 not checked; tcp/25 refused for 12.0 s` */
function servicesText(services: readonly OwnServiceJson[], paint: Paint): string {
  const names = new Map<string, string[]>()
  for (const one of services) {
    const { text, tone } = serviceState(one)
    const state = tone === 'good' ? text : paint(tone, text)
    names.set(state, [...(names.get(state) ?? []), one.service])
  }
  return [...names].map(([state, some]) => `${some.join(', ')} ${state}`).join('; ')
}

const WARNINGS_MAX = 32

function warningRows(warnings: readonly string[], paint: Paint): [string, string][] {
  const rows = warnings.slice(0, WARNINGS_MAX).map((text): [string, string] => ['warning', paint('doubtful', text)])
  const more = warnings.length - rows.length
  return more > 0 ? [...rows, ['more warnings', `${more}; dpr status --json has all`]] : rows
}

function workers({ workers: { count, reason } }: StatusJson, paint: Paint): string {
  return reason === undefined ? `${count}` : paint('doubtful', `${count}: ${reason}`)
}

/** Text like `203.0.113.1, as members say (here it is 10.0.0.2)` */
function reached({ address, nodeAddress, learned }: NonNullable<StatusJson['reachedAt']>): string {
  return `${address}, as ${learned ? 'members say' : 'the configuration says'} (here it is ${nodeAddress})`
}

/** Text like `all, by the kernel’s WireGuard (dprwg0, UDP port 51820, 3 peers)` */
function encryption({ scope, by, device, port, peers }: EncryptionJson, paint: Paint): string {
  if (by === null) return `${scope}, ${paint('bad', 'but WireGuard is not at work: nothing is sent that needs it')}`
  const count = `${peers} ${peers === 1 ? 'peer' : 'peers'}`
  return `${scope}, by ${by === 'kernel' ? 'the kernel’s WireGuard' : by} (${device}, UDP port ${port}, ${count})`
}

/** Text like `10.1.0.101: healthy for 3 min (status 200)` or `10.1.0.101: refused for 12 s (connection refused)` */
function checkText({ address, health, tested, sinceMs, why, answer }: CheckJson, paint: Paint): string {
  const detail = why ?? answer
  const found = tested ? `${health} for ${duration(sinceMs)}` : 'not checked yet'
  const text = `${address}: ${found}${detail === undefined ? '' : ` (${detail})`}`
  return health === 'healthy' ? text : paint('bad', text)
}

/** Largest number of paths that are all shown one by one; of more, only those that are not as they should be are. */
const PATHS_MAX = 16

/** Rows like `path to h2: mac, 0.12 ms (common segment)` or `path to h3: ipip, 0.31 ms, MTU 1400 (no answer by mac for 12 s)` */
function pathRows(paths: readonly PathJson[], paint: Paint): [string, string][] {
  const odd = paths.length <= PATHS_MAX ? paths : paths.filter((path) => !path.open || path.mac?.state === 'down')
  const shown = odd.slice(0, PATHS_MAX)
  const rows = shown.map((path): [string, string] => [`path to ${path.name}`, pathText(path, paint)])
  return [...rows, ...others('other paths', odd.length - shown.length, paths.length - odd.length, 'as they should be')]
}

/** Text like `1 local, 2 by mac, …`; counts that only addressing `nat` has are shown where there are any. */
function packetCounts({ packets, counters }: StatusJson): string {
  const { tunnelBytes = 0 } = packets
  const facts = [
    `${packets.local} local`,
    `${packets.mac} by mac`,
    `${packets.ipip} by ipip${tunnelBytes > 0 ? ` (${volume(tunnelBytes)})` : ''}`,
    packets.nat > 0 && `${packets.nat} by nat`,
    `${packets.decapsulated} decapsulated`,
    packets.restored > 0 && `${packets.restored} restored`,
    `${packets.held} held`,
    `${counters.dropped} dropped`,
  ]
  return facts.filter(Boolean).join(', ')
}

function membership({ members, unsure, lastExchangeAgeMs }: StatusJson, paint: Paint): string {
  const counts = Object.entries(members).filter(([status, count]) => count > 0 || status === 'alive')
  const heard =
    lastExchangeAgeMs === null ? 'nobody has answered yet' : `last answer ${duration(lastExchangeAgeMs)} ago`
  const text = `${counts.map(([status, count]) => `${count} ${status}`).join(', ')}; ${heard}`
  return unsure ? `${paint('doubtful', 'unsure')}: announces nothing, new flows stay; ${text}` : text
}

/** Text like `a1b2c3d4 (4 links), accepted besides: 0f0f0f0f (1 link); 5 nodes are allowed` */
function keys({ keys: [first, ...others], allowed }: StatusJson): string {
  if (first === undefined) return 'none'
  const shown = ({ fingerprint, links }: KeyJson): string =>
    `${fingerprint} (${links} ${links === 1 ? 'link' : 'links'})`
  const besides = others.length === 0 ? '' : `, accepted besides: ${others.map(shown).join(', ')}`
  return `${shown(first)}${besides}${allowed === null ? '' : `; ${allowed} ${allowed === 1 ? 'node is' : 'nodes are'} allowed`}`
}

/** A row for each count that is not zero, the largest first. */
function counted(label: string, counts: Readonly<Record<string, number>>): [string, string][] {
  return Object.entries(counts)
    .filter(([, count]) => count > 0)
    .toSorted(([, a], [, b]) => b - a)
    .map(([name, count]) => [`${label}: ${name}`, String(count)])
}
