/** `dpr status`: shows the state of this node or the whole cluster. */
import { dirname } from 'node:path'
import { Command, Flags } from '@oclif/core'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import type {
  StatusJson,
  AddressJson,
  CheckJson,
  EncryptionJson,
  KeyJson,
  PathJson,
} from '../../node/base/schema/control-api.ts'
import { controlStatus } from '../../node/interfaces/api/control-client.ts'
import { pathText } from '../../node/interfaces/status/path-report.ts'
import { announcing, announcingText } from '../../node/interfaces/display/announcing.ts'
import { serviceGroups } from '../../node/interfaces/display/node-services.ts'
import { requestFacts } from '../../node/interfaces/display/requests.ts'
import { activeText, isPassive } from '../../node/base/role-texts.ts'
import { selectionText } from '../../node/interfaces/display/service-texts.ts'
import { kubernetesNames, unansweredOf } from '../../node/interfaces/display/services.ts'
import { errnoOf } from '../../node/base/errors.ts'
import { VERSION } from '../../node/base/version.ts'
import { duration, someOf, volume, type Paint, mostImportant } from '../../node/base/format.ts'
import { settledText, timeoutError, waitUntilSettled } from '../convergence-wait.ts'
import { responseText, paint } from '../output.ts'
import { countUpTo, milliseconds } from '../quantities.ts'
import { clusterTable, dnsRows } from '../cluster-table.ts'
import { clusterFlag, socketFlags } from '../socket-flags.ts'
import { factTable, terminalWidth } from '../tables.ts'
import { isWarning, withRemedy, type ConditionJson } from '../../node/base/conditions/condition.ts'
import { UNKNOWN } from '../../node/base/conditions/table.ts'
import { notes } from '../../node/interfaces/display/problems.ts'
import { isOutageReport } from '../../node/interfaces/display/cluster-evidence.ts'

const WAIT_DEFAULT = '60s'
/** More than any cluster has. */
const NODES_MAX = 2_048

export default class Status extends Command {
  static override summary = 'Show the VIPs, load, flows and warnings of this node or the cluster.'
  static override examples = [
    '<%= config.bin %> status',
    '<%= config.bin %> status --cluster',
    '<%= config.bin %> status --wait --nodes 3 --timeout 2min',
    '<%= config.bin %> status --json | jq .counters',
  ]
  static override flags = {
    ...clusterFlag,
    wait: Flags.boolean({ summary: 'wait until owners, paths, health and tables are settled on every live node' }),
    timeout: Flags.string({
      summary: `how long to wait; default: ${WAIT_DEFAULT}`,
      helpValue: 'TIME',
      dependsOn: ['wait'],
    }),
    nodes: Flags.string({ summary: 'also wait until at least N nodes are alive', helpValue: 'N', dependsOn: ['wait'] }),
    ...socketFlags,
  }

  override async catch(error: Error): Promise<never> {
    if (errnoOf(error) === 'E_SOCKET_UNREACHABLE') {
      const { hasAccessScript } = await import('../../node/host/linux/access-table.ts')
      const { LISTS_TEXTS, observeLists } = await import('../access-lists.ts')
      const directory = dirname((await this.parse(Status)).flags.socket)
      // Only root can see nftables.
      const lists = hasAccessScript(directory) && process.geteuid?.() === 0 && (await observeLists(directory))
      if (lists) this.logToStderr(`dpr: ${LISTS_TEXTS[lists]}`)
    }
    throw error
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Status)
    if (flags.wait) {
      const nodesMin = countUpTo('nodes', flags.nodes ?? '1', NODES_MAX)
      const timeoutMs = milliseconds('timeout', flags.timeout ?? WAIT_DEFAULT)
      const result = await waitUntilSettled(flags.socket, nodesMin, timeoutMs)
      if (result.settled || flags.json) this.log(responseText(result, flags.json, settledText))
      if (!result.settled) throw timeoutError(result.pending)
      return
    }
    if (flags.cluster) {
      const cluster = await controlStatus<ClusterJson>(flags.socket, '/v1/cluster/status')
      this.log(responseText(cluster, flags.json, (answer) => clusterTable(answer, paint, terminalWidth())))
      return
    }
    const status = await controlStatus<StatusJson>(flags.socket, '/v1/status')
    this.log(responseText(status, flags.json, (answer) => renderStatus(answer, paint, terminalWidth())))
  }
}

export function renderStatus(status: StatusJson, paint: Paint, width = Infinity): string {
  const { counters } = status
  const facts: [string, string][] = [
    ['node', `${status.name} (${status.id})`],
    ['version', versionText(status, paint)],
    [
      'policy',
      status.policy + (status.isPolicySet ? ' (overrides the configuration files until dpr policy reset)' : ''),
    ],
    [
      'datapath',
      `${status.datapath}${status.hook === null ? '' : ` at the ${status.hook} hook`}, snapshot ${status.snapshotVersion}`,
    ],
    ...(status.datapathReason ? [['eBPF datapath', `off: ${status.datapathReason}`] as [string, string]] : []),
    ['steering', paint(status.steering === 'on' ? 'good' : 'bad', status.steering)],
    ['bypass', status.bypass.active ? 'on' : `off: ${status.bypass.reason ?? 'unknown'}`],
    ['workers', workers(status, paint)],
    ...memoryRows(status),
    ...(status.encryption === null ? [] : [['encryption', encryption(status.encryption, paint)] as [string, string]]),
    ['membership', membership(status, paint)],
    ...unknownRows(status, paint),
    ['cluster key', keys(status)],
    ['announces', someOf(status.announces, ADDRESSES_MAX) || 'nothing'],
    ['preferred owner of', someOf(status.homes, ADDRESSES_MAX) || 'none'],
    ...(status.reachedAt === undefined ? [] : [['public address', reached(status.reachedAt)] as [string, string]]),
    ['services', servicesText(status, paint)],
    ...sourceRows(status),
    ...selectionRows(status, paint),
    ...addressRows(status.addresses, paint),
    ...dnsRows(status, paint),
    ['load', loadText(status)],
    ...activityRows(status, paint),
    ['new flows', `${counters.local} local, ${counters.redirected} redirected, ${counters.received} received`],
    ['packets', packetCounts(status)],
    ...checkRows(status, paint),
    ...pathRows(status.paths, paint),
    ...counted('dropped', status.drops),
    ...counted('counter', status.events),
    ...conditionRows(status.conditions, paint),
  ]
  return factTable(facts, width)
}

function loadText({ load, loadSource, loadSourceReason, clusterLoad }: StatusJson): string {
  const reason = loadSourceReason === undefined ? '' : `; ${loadSourceReason}`
  return `${load.toFixed(2)} by ${loadSource} (cluster ${clusterLoad.toFixed(2)})${reason}`
}

/**
 * Returns the rows for active flows and requests in flight. The threshold for redirecting is shown next to whichever of
 * the two it applies to.
 */
function activityRows({ requests, activeFlows, localLimit }: StatusJson, paint: Paint): [string, string][] {
  if (requests === undefined)
    return [
      [
        'active flows',
        `${activeFlows} (${localLimit === null ? 'not redirecting' : `redirecting starts at ${localLimit}`})`,
      ],
    ]
  const rows = requestFacts(requests, requests.services, localLimit)
  if (requests.refusing) {
    const text = 'refusing excess new connections: every node responds more slowly than load.refuseAboveMs'
    rows.push(['admission control', paint('bad', text)])
  }
  return [...rows, ['active flows', String(activeFlows)]]
}

/** Formats the daemon's version, and warns if a different version was installed since the daemon started. */
function versionText({ version, pid, uptimeMs }: StatusJson, paint: Paint): string {
  const text = `${version}, process ${pid}, up ${duration(uptimeMs)}`
  // Compare only the prefix, because `VERSION` lacks the commit hash if this user cannot read the git directory.
  if (version.startsWith(VERSION)) return text
  return `${text}; ${paint('warning', `version ${VERSION} is installed: restart the daemon to use it`)}`
}

function memoryRows({ memory, flowTableEntries }: StatusJson): [string, string][] {
  if (memory === undefined) return []
  const sizes = [memory.totalBytes, memory.daemonBytes, memory.mapsBytes, memory.helpersBytes]
  const [total, daemon, maps, helpers] = sizes.map((bytes) => Math.round(bytes / 2 ** 20))
  const table = flowTableEntries ? `; space for ${flowTableEntries} flows` : ''
  return [['memory', `${total} MiB (daemon ${daemon}, eBPF maps ${maps}, helper processes ${helpers})${table}`]]
}

/** Maximum number of VIP rows. With more VIPs, only those that are not on their preferred owner are listed. */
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
  return [
    ...rows,
    ...others('other VIPs', away.length - shown.length, addresses.length - away.length, 'on their preferred owner'),
  ]
}

/**
 * Returns a row that counts the omitted entries. `like` is the number of abnormal entries, and `fine` is the number of
 * normal entries.
 */
function others(name: string, like: number, fine: number, how: string): [string, string][] {
  const facts = [like > 0 && `${like} more like the above`, fine > 0 && `${fine} ${how}`].filter(Boolean)
  return facts.length === 0 ? [] : [[name, facts.join(', ')]]
}

/**
 * Groups the services by health, for example `tcp/80, tcp/443 healthy; udp/53 not checked; tcp/25 refused for 12.0 s`.
 */
function servicesText({ services, serviceSettings, conditions, evidence }: StatusJson, paint: Paint): string {
  if (services.length === 0) return 'none'
  // The readiness probes of their pods are the health checks of Kubernetes Services.
  const probed = kubernetesNames(serviceSettings)
  const outages = conditions.filter(isOutageReport)
  const shown = services.map((one, place) => {
    const settings = serviceSettings[place]
    const unanswered = settings && unansweredOf(settings, outages, evidence.services[place]?.state === 'failing')
    return { ...one, ...(probed.has(one.service) && { checked: true }), ...(unanswered && { unanswered }) }
  })
  return serviceGroups(shown)
    .map(({ text, tone }) => (tone === 'good' ? text : paint(tone, text)))
    .join('; ')
}

function sourceRows({ configuration }: StatusJson): [string, string][] {
  if (configuration === undefined || configuration.source === 'kubernetes') return []
  const { source, document } = configuration
  if (source === 'files' || document === null) return [['services from', "this node's file"]]
  return [['services from', `shared document, version ${document.version}${document.inForce ? '' : ', being applied'}`]]
}

/** Returns a row for each service that selects among its nodes: `primary: db2 (single-primary, fail closed)`. */
function selectionRows({ services, serviceSettings }: StatusJson, paint: Paint): [string, string][] {
  return services.flatMap(({ service, activeNodes, unknown }, place): [string, string][] => {
    const settings = serviceSettings[place]
    if (activeNodes === undefined || settings === undefined) return []
    const names = someOf(activeNodes.map(({ name }) => name))
    const active =
      activeText(settings, activeNodes, unknown) ?? `served by ${names || (unknown ? 'no reachable node' : 'no node')}`
    const options = selectionText(settings)
    const text = activeNodes.length === 0 ? paint(unknown ? 'warning' : 'bad', active) : active
    return [[`service ${service}`, options === '' ? text : `${text} (${options})`]]
  })
}

/** Maximum number of health check rows. With more checks, only those that fail are listed. */
const CHECKS_MAX = 32

function checkRows({ checks, ignoredChecks = [], services }: StatusJson, paint: Paint): [string, string][] {
  const passive = new Set(services.filter(isPassive).map(({ service }) => service))
  const odd =
    checks.length <= CHECKS_MAX ? checks : checks.filter(({ health, why }) => health !== 'healthy' || why !== null)
  const rows = odd
    .slice(0, CHECKS_MAX)
    .map((check): [string, string] => [`check ${check.service}`, checkText(check, passive.has(check.service), paint)])
  const ignored = ignoredChecks
    .slice(0, CHECKS_MAX)
    .map(({ service, address, answer }): [string, string] => [
      `check ${service}`,
      `${address}: listener test only (implied check: ${answer})`,
    ])
  return [
    ...rows,
    ...ignored,
    ...others('other checks', odd.length - rows.length, checks.length - odd.length, 'healthy'),
    ...stretchRows([...checks, ...ignoredChecks]),
  ]
}

function stretchRows(checks: readonly Pick<CheckJson, 'stretchedIntervalMs'>[]): [string, string][] {
  const all = checks.flatMap(({ stretchedIntervalMs }) => stretchedIntervalMs ?? [])
  if (all.length === 0) return []
  const to = [...new Set([Math.min(...all), Math.max(...all)].map(duration))].join(' to ')
  return [['check intervals', `stretched to ${to} for ${all.length} of ${checks.length} checks, to limit CPU time`]]
}

const WARNINGS_MAX = 32

function conditionRows(conditions: readonly ConditionJson[], paint: Paint): [string, string][] {
  const warnings = conditions.filter((one) => isWarning(one) && one.explainedBy === undefined)
  const rows = mostImportant(warnings, WARNINGS_MAX, ({ severity, about }) =>
    Number(severity === 'critical' && about !== 'node'),
  ).map(({ severity, text, remedy }): [string, string] => [
    'warning',
    paint(severity === 'critical' ? 'bad' : 'warning', withRemedy(text, remedy)),
  ])
  const more = warnings.length - rows.length
  if (more > 0) rows.push(['more warnings', `${more}; see dpr status --json`])
  return [...rows, ...notes(conditions).map((text): [string, string] => ['note', text])]
}

function workers({ workers: { count, reason } }: StatusJson, paint: Paint): string {
  return reason === undefined ? `${count}` : paint('warning', `${count}: ${reason}`)
}

/** Formats the node's public IP, for example `203.0.113.1, learned from peers (local address 10.0.0.2)`. */
function reached({ address, nodeAddress, learned }: NonNullable<StatusJson['reachedAt']>): string {
  return `${address}, ${learned ? 'learned from peers' : 'configured'} (local address ${nodeAddress})`
}

/** Formats the encryption state, for example `all, using kernel WireGuard (dprwg0, UDP port 51820, 3 peers)`. */
function encryption({ scope, by, device, port, peers }: EncryptionJson, paint: Paint): string {
  if (by === null)
    return `${scope}, ${paint('bad', 'but WireGuard is down: traffic that must be encrypted is not sent')}`
  const count = `${peers} ${peers === 1 ? 'peer' : 'peers'}`
  return `${scope}, using ${by === 'kernel' ? 'kernel WireGuard' : by} (${device}, UDP port ${port}, ${count})`
}

/** Formats `10.1.0.101: healthy for 3 min (status 200)` or `10.1.0.101: refused for 12 s (connection refused)` */
function checkText(
  { address, health, tested, sinceMs, why, answer, unverified }: CheckJson,
  isOnStandby: boolean,
  paint: Paint,
): string {
  const isExpected = isOnStandby && health === 'failing'
  const detail = why ?? answer
  const state = isExpected ? 'not selected' : unverified && health === 'healthy' ? 'unverified' : health
  const found = tested ? `${state} for ${duration(sinceMs)}` : 'not checked yet'
  const text = `${address}: ${found}${detail === undefined ? '' : ` (${detail})`}`
  return health === 'healthy' || isExpected ? text : paint('bad', text)
}

/** Maximum number of path rows. With more peers, only degraded or failed paths are listed. */
const PATHS_MAX = 16

/** Returns one row per path, such as `path to h2: mac, 0.12 ms`, with the reason for the forwarding mode. */
function pathRows(paths: readonly PathJson[], paint: Paint): [string, string][] {
  const odd = paths.length <= PATHS_MAX ? paths : paths.filter((path) => !path.open || path.mac?.state === 'down')
  const shown = odd.slice(0, PATHS_MAX)
  const rows = shown.map((path): [string, string] => [`path to ${path.name}`, pathText(path, paint)])
  return [...rows, ...others('other paths', odd.length - shown.length, paths.length - odd.length, 'healthy')]
}

/**
 * Formats the packet counters, for example `1 local, 2 by mac, …`. Counters that only apply to NAT mode are omitted
 * when they are zero.
 */
function packetCounts({ packets, counters }: StatusJson): string {
  const { tunnelBytes } = packets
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

function unknownRows({ members, awaitedMembers = 0 }: StatusJson, paint: Paint): [string, string][] {
  const text = 'what the dead nodes serve and announce; dpr status --cluster shows what this node observes'
  return members.dead > awaitedMembers ? [[UNKNOWN, paint('warning', text)]] : []
}

function membership(
  { members, awaitedMembers: awaited = 0, unsure: stale, lastExchangeAgeMs }: StatusJson,
  paint: Paint,
): string {
  const counts = Object.entries({ ...members, dead: members.dead - awaited, 'expected back': awaited }).filter(
    ([status, count]) => count > 0 || status === 'alive',
  )
  const lastResponse =
    lastExchangeAgeMs === null ? 'no response from any peer yet' : `last response ${duration(lastExchangeAgeMs)} ago`
  const text = `${counts.map(([status, count]) => `${count} ${status}`).join(', ')}; ${lastResponse}`
  return stale ? `${paint('warning', 'stalled')}: not announcing VIPs or redirecting new flows; ${text}` : text
}

/**
 * Formats the cluster keys by fingerprint, each with its number of gossip connections, and the size of the allow list:
 * `a1b2c3d4 (4 links), also accepted: 0f0f0f0f (1 link); 5 nodes are allowed`.
 */
function keys({ keys: [first, ...others], allowed }: StatusJson): string {
  if (first === undefined) return 'none'
  const shown = ({ fingerprint, links }: KeyJson): string =>
    `${fingerprint} (${links} ${links === 1 ? 'link' : 'links'})`
  const besides = others.length === 0 ? '' : `, also accepted: ${others.map(shown).join(', ')}`
  return `${shown(first)}${besides}${allowed === null ? '' : `; ${allowed} ${allowed === 1 ? 'node is' : 'nodes are'} allowed`}`
}

/** Returns one row per nonzero counter, largest first. */
function counted(label: string, counts: Readonly<Record<string, number>>): [string, string][] {
  return Object.entries(counts)
    .filter(([, count]) => count > 0)
    .toSorted(([, a], [, b]) => b - a)
    .map(([name, count]) => [`${label}: ${name}`, String(count)])
}
