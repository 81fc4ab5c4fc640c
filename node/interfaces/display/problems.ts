/**
 * Lists the cluster's problems, most severe first, each with the affected nodes, its duration and a remedy. The
 * console, `dpr top` and `dpr status --cluster` all show the same texts. This module does no I/O and also runs in the
 * browser.
 */
import type { ClusterJson, ServiceStatusJson } from '../../base/schema/cluster-api.ts'
import { duration, firstWord, someOf, type Severity } from '../../base/format.ts'
import { announcing } from './announcing.ts'
import { SPLIT_BRAIN } from '../../base/role-texts.ts'
import { hasOutage, notesText, stateText } from './service-texts.ts'
import { serviceStatuses } from './services.ts'
import { rankOf, withStates, withoutReplacedNodes, type StateLabel, type HostWithStates } from './states.ts'
import { groupByVersion } from './versions.ts'

export interface Problem {
  tone: Exclude<Severity, 'good'>
  /** Names of nodes or services, or VIPs. */
  who: readonly string[]
  /** Description of the problem, as a clause. */
  what: string
  /** Duration of the problem in ms; null if unknown. */
  forMs: number | null
  /** Suggested action, with commands in backticks. Empty if `what` already includes the action. */
  remedy: string
  /** Type of console page that has the details. */
  about: 'host' | 'address' | 'service'
}

/** Maximum number of outages, and of one node's warnings about services, that are described one by one. */
const DETAILED_MAX = 3

export function problems(cluster: Pick<ClusterJson, 'by' | 'hosts' | 'addresses' | 'services'>): Problem[] {
  const { by, hosts: all, addresses } = cluster
  const services = serviceStatuses(cluster)
  const udp = new Set(services.flatMap(({ service, protocol }) => (protocol === 'udp' ? service : [])))
  const hosts = withStates(withoutReplacedNodes(all)).filter(({ status }) => status !== 'left')
  const isAlone = hosts.length > 2 && hosts.every(({ self, status }) => self || status === 'dead')
  const asked = hosts.find(({ self }) => self)
  const remedies = services.some(({ kubernetes }) => kubernetes) ? KUBERNETES_REMEDIES : {}
  const nodeProblems = isAlone
    ? [aloneProblem(by, hosts)]
    : hosts.flatMap((host) => stateProblems(host, by, asked, remedies))
  const nobody = addresses
    .filter((one) => announcing(one).by.length === 0)
    .map(({ address, why, forMs }): Problem => ({
      tone: 'bad',
      who: [address],
      what: `no node announces this VIP (${why})`,
      forMs,
      remedy: 'run `dpr events --cluster` to see why',
      about: 'address',
    }))
  const found = [
    ...services.filter(hasOutage).map((one, at) => outageProblem(one, at < DETAILED_MAX)),
    ...nobody,
    ...nodeProblems,
    ...versionProblems(hosts),
    ...hosts.flatMap(failedCheckProblems),
    ...hosts.flatMap(warningProblems),
    ...hosts.flatMap((host) => uncheckedProblems(host, udp)),
  ]
  return together(found).toSorted((a, b) => Number(b.tone === 'bad') - Number(a.tone === 'bad'))
}

/** Formats a problem for the terminal: `h2, h3, for 12.0 s: problem; remedy` */
export function problemText({ who, what, forMs, remedy }: Problem): string {
  const since = forMs === null ? '' : `, for ${duration(forMs)}`
  return `${someOf(who)}${since}: ${what}${remedy === '' ? '' : `; ${remedy.replaceAll('`', '')}`}`
}

/** @param isDetailed false to omit the nodes, so that the problem merges with other outages */
function outageProblem(service: ServiceStatusJson, isDetailed: boolean): Problem {
  const { state, nodes } = service
  // The outage began when the last node failed.
  const since = nodes.map(({ status, health, sinceMs }) => (status === 'dead' || health === 'healthy' ? null : sinceMs))
  const refusal = service.mode === 'single-primary' ? 'there is no primary, so ' : 'it fails closed, so '
  const effect = service.failClosed && state === 'down' ? `; ${refusal}clients are refused` : ''
  return {
    tone: state === 'down' ? 'bad' : 'warning',
    who: [service.service],
    what: `the service is ${stateText(service)}${effect}: ${isDetailed || nodes.length === 0 ? notesText(service) : service.unannounced ? 'no node announces its VIP' : 'no node is healthy'}`,
    forMs: since.length === 0 || since.includes(null) ? null : Math.min(...(since as number[])),
    remedy: outageRemedy(service, isDetailed),
    about: 'service',
  }
}

function outageRemedy(
  { service, state, nodes, selectors, kubernetes, mode, unannounced }: ServiceStatusJson,
  isDetailed: boolean,
): string {
  if (kubernetes) {
    const [namespace, name] = isDetailed ? service.split(/[/:]/u) : ['NAMESPACE', 'NAME']
    return `${unannounced ? '' : 'check its pods and their nodes; '}\`kubectl -n ${namespace} describe service ${name}\` shows its endpoints and Events`
  }
  if (nodes.length === 0) return `start or label a node that matches ${someOf(selectors ?? ['the service'])}`
  if (mode === 'single-primary' && state === 'down')
    return 'DPR follows the check and elects no primary, so promote a server; `dpr services` shows each node'
  const unneeded =
    state === 'down' ? '' : '; if it is not meant to be offered there, list its vips in the configuration'
  return `check its backend servers; \`dpr services\` shows each node${unneeded}`
}

/** Problem text and remedy for each node state. States that are not listed need no action. */
const OF_STATES: Partial<
  Record<StateLabel, (host: HostWithStates, by: string) => readonly [what: string, remedy: string]>
> = {
  dead: ({ name, address, deadReason }) =>
    deadReason === 'daemon-only'
      ? ['the daemon is not running, but existing connections continue', 'run `systemctl start dpr` on that node']
      : [
          'the host is down or unreachable',
          `check that the host is running and that peers can reach ${address}; ` +
            `if it was removed permanently, run \`dpr peers forget ${name}\``,
        ],
  refusing: ({ states }) => [`all services refuse connections: ${detailsOf(states, 'refusing')}`, CHECK_SERVER],
  'partly refusing': ({ states }) => [
    `some services refuse connections: ${detailsOf(states, 'partly refusing')}`,
    CHECK_SERVER,
  ],
  failing: (host) => [`all services are unhealthy: ${failureOf(host, 'failing')}`, CHECK_SERVER],
  'partly failing': (host) => [`some services are unhealthy: ${failureOf(host, 'partly failing')}`, CHECK_SERVER],
  'fail-open': () => [
    'load balancing is off, so all incoming traffic goes to the local servers',
    'run `dpr doctor` on that node',
  ],
  overloaded: ({ own }) =>
    own?.requests?.refusing === true
      ? [
          'admission control is refusing excess new connections',
          'add a node, find out why the servers are slow, or raise load.refuseAboveMs',
        ]
      : ['the node is overloaded', 'add a node, or check what is using the CPU on that node'],
  unreachable: (_host, by) => [
    `packets from ${by} do not reach this node, so no new connections are redirected to it`,
    `run \`dpr status\` on ${by} to see why`,
  ],
  suspect: () => ['the node is missing its probes', 'it will recover or be declared dead shortly'],
  stalled: () => [
    'the daemon stalled, so its cluster state may be stale',
    'if this recurs, check what is using the CPU on that node',
  ],
  unresponsive: ({ silent }) => [
    `the node is alive but did not report its status: ${silent}`,
    'run `dpr status` on that node',
  ],
  draining: () => [
    'the node is drained and accepts no new connections',
    'to return it to service, run `dpr node undrain` on that node',
  ],
}
const CHECK_SERVER = 'check the backend server on that node; `dpr status` shows the health check results'

const CHECK_POD =
  'if this lasts, check the node and its DPR pod; `kubectl get pods -A -o wide -l app.kubernetes.io/name=dpr` lists the pods'
/** Replacements for the remedies that assume systemd or health checks. */
const KUBERNETES_REMEDIES = { dead: CHECK_POD, refusing: CHECK_POD, 'partly refusing': CHECK_POD }

function detailsOf(states: HostWithStates['states'], label: StateLabel): string {
  return states.find((state) => state.word === label)!.details
}

/** Returns the details of a node state, followed by the latest health check results of the affected services. */
function failureOf({ states, own }: HostWithStates, label: StateLabel): string {
  const { details, services } = states.find((state) => state.word === label)!
  const results = own?.services
    .filter(({ service }) => services.includes(service))
    .flatMap(({ answer }) => answer ?? [])
  return results === undefined || results.length === 0 ? details : `${details} (${someOf([...new Set(results)])})`
}

function stateProblems(
  host: HostWithStates,
  by: string,
  asked: HostWithStates | undefined,
  remedies: Partial<Record<StateLabel, string>>,
): Problem[] {
  return host.states.flatMap(({ word: label, tone, services }): Problem[] => {
    const describe = OF_STATES[label]
    // Skip the state if the node's own warnings already describe the service in more detail.
    const isExplained =
      services.length > 0 &&
      services.every((service) =>
        serviceWarnings(host)
          .slice(0, DETAILED_MAX)
          .some((text) => firstWord(text) === service),
      )
    // Skip the `unreachable` state if the queried node already has a warning about unreachable peers.
    const isReported =
      label === 'unreachable' && asked?.own?.warnings.some((text) => text.startsWith('packets do not reach '))
    if (describe === undefined || isExplained || isReported === true) return []
    const [what, usual] = describe(host, by)
    const remedy = remedies[label] ?? usual
    const forMs = sinceOf(host, label, services)
    return [{ tone: tone === 'bad' ? 'bad' : 'warning', who: [host.name], what, forMs, remedy, about: 'host' }]
  })
}

function sinceOf(host: HostWithStates, label: StateLabel, services: readonly string[]): number | null {
  if (label === 'dead' || label === 'suspect') return host.statusForMs ?? null
  if (label === 'draining') return host.drainingForMs ?? null
  if (label === 'overloaded') return host.own?.overloadedForMs ?? null
  const affected = new Set(services)
  const since = host.services.filter(({ service }) => affected.has(service)).map(({ sinceMs }) => sinceMs ?? 0)
  return since.length === 0 ? null : Math.max(...since)
}

function aloneProblem(by: string, hosts: readonly HostWithStates[]): Problem {
  const forMs = Math.min(
    ...hosts.flatMap(({ self, statusForMs }) => (self || statusForMs === undefined ? [] : [statusForMs])),
  )
  return {
    tone: 'bad',
    who: [by],
    what: `the node cannot reach any of its ${hosts.length - 1} peers and is probably isolated`,
    forMs: Number.isFinite(forMs) ? forMs : null,
    remedy: 'check its network, and view the cluster from another node',
    about: 'host',
  }
}

/** Matches a node's warning that some peers run a different version. */
const OF_VERSIONS = /^.* (?:has|have) (?:version|commit) .*; this node has /u

/** Reports the nodes that do not run the most common version, with one problem per version. */
function versionProblems(hosts: readonly HostWithStates[]): Problem[] {
  const versionOf = ({ version, own }: HostWithStates): string | undefined => version ?? own?.version
  const liveHosts = hosts.filter((host) => host.status !== 'dead' && versionOf(host) !== undefined)
  const groups = [...groupByVersion(liveHosts, (host) => versionOf(host)!)]
  if (groups.length < 2) return []
  const [[usual], ...others] = groups.toSorted(([, a], [, b]) => b.length - a.length) as [
    (typeof groups)[0],
    ...typeof groups,
  ]
  return others.map(([version, some]) => ({
    tone: 'warning',
    who: some.map(({ name }) => name),
    what: `running version ${version}, while most nodes run ${usual}`,
    forMs: null,
    remedy: 'bring all nodes to the same version, one node at a time',
    about: 'host',
  }))
}

/** Prefix of the drain warning (../../features/maintenance/drain/drain.ts), which duplicates the `draining` state. */
const OF_DRAIN = 'draining since '
/** Prefix of the warning about services without a node (services/warnings.ts), which duplicates their outage. */
const OF_NO_NODE = 'no node runs '
/** Matches the warning about an ejected backend node (ejection/ejection-text.ts). */
const OF_EJECTION = /^\S+ is ejected for /u
const INTENTIONAL_SUFFIX = 'nothing needs to be done'

/** Converts the warnings in a node's status report into problems. */
function warningProblems(host: HostWithStates): Problem[] {
  const { own } = host
  if (!own) return []
  const isUnhealthy = host.states.some(({ services }) => services.length > 0)
  const ofServices = serviceWarnings(host)
  const warnings = own.warnings.flatMap((what, i): Problem[] => {
    if (OF_VERSIONS.test(what) || what.startsWith(OF_DRAIN) || what.startsWith(OF_NO_NODE)) return []
    if (ofServices.indexOf(what) >= DETAILED_MAX) return []
    const forMs = own.warningsForMs?.[i] ?? null
    return [
      {
        tone:
          (isUnhealthy && ofServices.includes(what)) || OF_EJECTION.test(what) || what.startsWith(SPLIT_BRAIN)
            ? 'bad'
            : 'warning',
        who: [host.name],
        what,
        forMs,
        remedy: '',
        about: 'host',
      },
    ]
  })
  // Do not warn about the TUN datapath if the configuration requests a feature that the eBPF datapath does not support.
  if (!own.datapathReason || own.datapathReason.endsWith(INTENTIONAL_SUFFIX)) return warnings
  const what = `using the slower TUN datapath: ${own.datapathReason}`
  return [...warnings, { tone: 'warning', who: [host.name], what, forMs: own.uptimeMs, remedy: '', about: 'host' }]
}

/** Returns the node's warnings about one of its services. */
function serviceWarnings({ own, services }: HostWithStates): string[] {
  return (own?.warnings ?? []).filter((text) => {
    const word = firstWord(text)
    return services.some(({ service }) => service === word)
  })
}

/**
 * Warns early about a service that failed its last health check but has not yet reached `fall` consecutive failures.
 */
function failedCheckProblems({ name, own }: HostWithStates): Problem[] {
  const failed = (own?.services ?? []).filter(({ isDoubted: isUnverified }) => isUnverified === true)
  return [...Map.groupBy(failed, ({ answer }) => answer)].map(([answer, some]) => ({
    tone: 'warning',
    who: [name],
    what: `${someOf(some.map(({ service }) => service))} failed ${some.length === 1 ? 'its' : 'their'} last health check: ${answer}`,
    forMs: null,
    remedy: 'check the backend server on that node; if the failures continue, its traffic goes to other nodes',
    about: 'host',
  }))
}

/**
 * Warns about TCP services without a health check, because only a check detects a hung server. UDP services are exempt,
 * because some UDP servers never respond.
 */
function uncheckedProblems({ name, own }: HostWithStates, udp: ReadonlySet<string>): Problem[] {
  const names = (own?.services ?? [])
    .filter(({ service, checked }) => !checked && !udp.has(service) && !service.startsWith('udp/'))
    .map(({ service }) => service)
  if (names.length === 0) return []
  const total = own?.uncheckedServices ?? names.length
  const subject = `${someOf(names, undefined, total)} ${total === 1 ? 'has' : 'have'}`
  return [
    {
      tone: 'warning',
      who: [name],
      what: `${subject} no health check, so a hung server would keep receiving connections`,
      forMs: null,
      remedy:
        'add `check: { type: tcp, halfOpen: true }` to the service in the configuration, or `check: { type: web }` for a web server',
      about: 'host',
    },
  ]
}

/** Merges identical problems on several nodes into one entry. */
function together(all: readonly Problem[]): Problem[] {
  const groups = Map.groupBy(all, ({ tone, what, remedy }) => JSON.stringify([tone, what, remedy]))
  return [...groups.values()].map((some) => {
    const times = some.flatMap(({ forMs }) => forMs ?? [])
    const who = [...new Set(some.flatMap((one) => one.who))]
    return { ...some[0]!, who, forMs: times.length === 0 ? null : Math.max(...times) }
  })
}

/** Sorts nodes by their most severe state, so that nodes that need attention are at the top of a long list. */
export function worstFirst<Host extends Pick<HostWithStates, 'states'>>(hosts: readonly Host[]): Host[] {
  return hosts.toSorted((a, b) => rankOf(a.states[0]) - rankOf(b.states[0]))
}
