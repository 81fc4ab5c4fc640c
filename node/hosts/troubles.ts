/**
 * Troubles of the cluster, the worst first: which host, since when, and what to do. They are said in the same words on
 * the console's first page, in `dpr top` and in `dpr status --cluster`. Pure, and run by browsers as well.
 */
import type { ClusterJson } from '../api/control-api.ts'
import { duration, someOf, type Tone } from '../words.ts'
import { announcing } from './announcing.ts'
import { rankOf, toldHosts, withoutNamesakes, type StateWord, type ToldHost } from './states.ts'

export interface Trouble {
  tone: Exclude<Tone, 'good'>
  /** Names of hosts, or an address. */
  who: readonly string[]
  /** Clause on what is wrong with them. */
  what: string
  /** Time for which it has been wrong, ms; null: nobody knows. */
  forMs: number | null
  /** Advice, with commands between backticks. Empty: `what` says it. */
  remedy: string
  /** Kind of page on which the console says more. */
  about: 'host' | 'address'
}

/** @param by the node whose view of the others this is */
export function troubles({ by, hosts: all, addresses }: Pick<ClusterJson, 'by' | 'hosts' | 'addresses'>): Trouble[] {
  const hosts = toldHosts(withoutNamesakes(all)).filter(({ status }) => status !== 'left')
  const isAlone = hosts.length > 2 && hosts.every(({ self, status }) => self || status === 'dead')
  const asked = hosts.find(({ self }) => self)
  const said = isAlone ? [aloneTrouble(by, hosts)] : hosts.flatMap((host) => stateTroubles(host, by, asked))
  const nobody = addresses
    .filter((one) => announcing(one).by.length === 0)
    .map(({ address, why, forMs }): Trouble => ({
      tone: 'bad',
      who: [address],
      what: `nobody announces it (${why})`,
      forMs,
      remedy: '`dpr events --cluster` says why',
      about: 'address',
    }))
  const found = [
    ...nobody,
    ...said,
    ...versionTroubles(hosts),
    ...hosts.flatMap(doubtTroubles),
    ...hosts.flatMap(warningTroubles),
    ...hosts.flatMap(uncheckedTroubles),
  ]
  return together(found).toSorted((a, b) => Number(b.tone === 'bad') - Number(a.tone === 'bad'))
}

/** Line for a terminal: `h2, h3, for 12.0 s: its daemon does not run; systemctl start dpr there` */
export function troubleText({ who, what, forMs, remedy }: Trouble): string {
  const since = forMs === null ? '' : `, for ${duration(forMs)}`
  return `${someOf(who)}${since}: ${what}${remedy === '' ? '' : `; ${remedy.replaceAll('`', '')}`}`
}

/** Words on a host in a state, and what to do about it. A state that is not here needs nobody. */
const OF_STATES: Partial<Record<StateWord, (host: ToldHost, by: string) => readonly [what: string, remedy: string]>> = {
  dead: ({ name, address, deadReason }) =>
    deadReason === 'daemon-only'
      ? ['its daemon does not run; its open connections go on', 'start it there: `systemctl start dpr`']
      : [
          'nothing is heard of it: it is off, or cut off',
          `look whether it runs, and whether others reach ${address}; if it is gone for good, \`dpr peers forget ${name}\``,
        ],
  refusing: ({ states }) => [`it refuses connections: ${detailsOf(states, 'refusing')}`, LOOK_AT_SERVER],
  'partly refusing': ({ states }) => [`it refuses some: ${detailsOf(states, 'partly refusing')}`, LOOK_AT_SERVER],
  failing: (host) => [`its server fails: ${failureOf(host, 'failing')}`, LOOK_AT_SERVER],
  'partly failing': (host) => [`a server fails: ${failureOf(host, 'partly failing')}`, LOOK_AT_SERVER],
  'steering open': () => [
    'it balances nothing: all that arrives goes to its own servers',
    'there, `dpr doctor` says why',
  ],
  overloaded: ({ own }) =>
    own?.requests?.refusing === true
      ? [
          'admission control is refusing excess new connections',
          'add a node, find out why the servers are slow, or raise load.refuseAboveMs',
        ]
      : ['it has more load than it can carry', 'add a host, or look there at what takes the processor'],
  'cut off': (_host, by) => [
    `packets from ${by} do not get there, so it gets nothing new`,
    `on ${by}, \`dpr status\` says why`,
  ],
  suspect: () => ['it does not answer in time', 'wait a moment: it comes back, or is taken for dead'],
  unsure: () => [
    'it stood still, and doubts what it knows',
    'if that comes again, look there at what takes the processor',
  ],
  'no answer': ({ silent }) => [`it lives, and does not say how it is: ${silent}`, 'look there: `dpr status`'],
  draining: () => [
    'it takes no new connections, since somebody drained it',
    'when it is to serve again, there: `dpr node undrain`',
  ],
}
const LOOK_AT_SERVER = 'look there at the server; `dpr status` says what its checks find'

function detailsOf(states: ToldHost['states'], word: StateWord): string {
  return states.find((state) => state.word === word)!.details
}

/** The details of a state, followed by the last results of the health checks that cause it. */
function failureOf({ states, own }: ToldHost, word: StateWord): string {
  const { details, services } = states.find((state) => state.word === word)!
  const results = own?.services
    .filter(({ service }) => services.includes(service))
    .flatMap(({ answer }) => answer ?? [])
  return results === undefined || results.length === 0 ? details : `${details} (${[...new Set(results)].join(', ')})`
}

function stateTroubles(host: ToldHost, by: string, asked: ToldHost | undefined): Trouble[] {
  return host.states.flatMap(({ word, tone, services }): Trouble[] => {
    const say = OF_STATES[word]
    // The host's own words about a service say more: they are among its warnings.
    const isExplained = services.length > 0 && services.every((service) => warningsOf(host, [service]).length > 0)
    // The node that cannot reach the host says more in its warnings, too.
    const isReported =
      word === 'cut off' && asked?.own?.warnings.some((text) => text.startsWith('packets do not reach '))
    if (say === undefined || isExplained || isReported === true) return []
    const [what, remedy] = say(host, by)
    const forMs = sinceOf(host, word, services)
    return [{ tone: tone === 'bad' ? 'bad' : 'doubtful', who: [host.name], what, forMs, remedy, about: 'host' }]
  })
}

function sinceOf(host: ToldHost, word: StateWord, services: readonly string[]): number | null {
  if (word === 'dead' || word === 'suspect') return host.statusForMs ?? null
  if (word === 'draining') return host.drainingForMs ?? null
  if (word === 'overloaded') return host.own?.overloadedForMs ?? null
  const since = host.services.filter(({ service }) => services.includes(service)).map(({ sinceMs }) => sinceMs ?? 0)
  return since.length === 0 ? null : Math.max(...since)
}

function aloneTrouble(by: string, hosts: readonly ToldHost[]): Trouble {
  const forMs = Math.min(
    ...hosts.flatMap(({ self, statusForMs }) => (self || statusForMs === undefined ? [] : [statusForMs])),
  )
  return {
    tone: 'bad',
    who: [by],
    what: `it hears none of the ${hosts.length - 1} others, and is probably cut off itself`,
    forMs: Number.isFinite(forMs) ? forMs : null,
    remedy: 'look at its network, and at the console of another host',
    about: 'host',
  }
}

/** Warnings in which every host says which others differ from it. */
const OF_VERSIONS = /^.* (?:has|have) (?:version|commit) .*; this node has /u

/** Troubles with versions: one sentence for each that is not the usual one, whoever tells of it, with the hosts that have it. */
function versionTroubles(hosts: readonly ToldHost[]): Trouble[] {
  const versionOf = ({ version, own }: ToldHost): string | undefined => version ?? own?.version
  const living = hosts.filter((host) => host.status !== 'dead' && versionOf(host) !== undefined)
  const groups = [...Map.groupBy(living, (host) => versionOf(host)!)]
  if (groups.length < 2) return []
  const [[usual], ...others] = groups.toSorted(([, a], [, b]) => b.length - a.length) as [
    (typeof groups)[0],
    ...typeof groups,
  ]
  return others.map(([version, some]) => ({
    tone: 'doubtful',
    who: some.map(({ name }) => name),
    what: `version ${version}, where most have ${usual}`,
    forMs: null,
    remedy: 'let all have the same, one host after another',
    about: 'host',
  }))
}

/** Beginning of a warning that the state of the host says already. */
const OF_DRAIN = 'draining since '
/** Matches the warning about an ejected backend node (ejection/ejection-text.ts). */
const OF_EJECTION = /^\S+ is ejected for /u
const AS_WISHED = 'nothing needs to be done'

/** Troubles that a host tells of itself. */
function warningTroubles(host: ToldHost): Trouble[] {
  const { own } = host
  if (!own) return []
  const isIll = host.states.some(({ services }) => services.length > 0)
  const ofServices = new Set(
    isIll
      ? warningsOf(
          host,
          host.services.map(({ service }) => service),
        )
      : [],
  )
  const warnings = own.warnings.flatMap((what, i): Trouble[] => {
    if (OF_VERSIONS.test(what) || what.startsWith(OF_DRAIN)) return []
    const forMs = own.warningsForMs?.[i] ?? null
    return [
      {
        tone: ofServices.has(what) || OF_EJECTION.test(what) ? 'bad' : 'doubtful',
        who: [host.name],
        what,
        forMs,
        remedy: '',
        about: 'host',
      },
    ]
  })
  // Somebody may have wanted what only the slower engine can do.
  if (!own.datapathReason || own.datapathReason.endsWith(AS_WISHED)) return warnings
  const what = `it runs the slower engine: ${own.datapathReason}`
  return [...warnings, { tone: 'doubtful', who: [host.name], what, forMs: own.uptimeMs, remedy: '', about: 'host' }]
}

/** Warnings of a host that begin with one of these services. */
function warningsOf({ own }: ToldHost, services: readonly string[]): string[] {
  return (own?.warnings ?? []).filter((text) => services.some((service) => text.startsWith(`${service} `)))
}

/** Doubts about servers: checks must fail several times before a server counts as ill; whoever looks may know sooner. */
function doubtTroubles({ name, own }: ToldHost): Trouble[] {
  return (own?.services ?? [])
    .filter(({ isDoubted }) => isDoubted === true)
    .map(({ service, answer }) => ({
      tone: 'doubtful',
      who: [name],
      what: `${service} failed its latest check: ${answer}`,
      forMs: null,
      remedy: 'if that goes on, others get its clients; look there at the server',
      about: 'host',
    }))
}

/** Services without a check: a server that hangs is noticed by checks alone. Of UDP there are none. */
function uncheckedTroubles({ name, own }: ToldHost): Trouble[] {
  return (own?.services ?? [])
    .filter(({ service, checked }) => !checked && service.startsWith('tcp/'))
    .map(({ service }) => ({
      tone: 'doubtful',
      who: [name],
      what: `${service} has no health check: if its server hangs, it goes on getting clients`,
      forMs: null,
      remedy:
        'add to the service in the configuration: `check: { type: tcp }`, or `check: { type: web }` for a web server',
      about: 'host',
    }))
}

/** Puts troubles together: what several hosts say, or what is said of several, stands there once. */
function together(all: readonly Trouble[]): Trouble[] {
  const groups = Map.groupBy(all, ({ tone, what, remedy }) => JSON.stringify([tone, what, remedy]))
  return [...groups.values()].map((some) => {
    const times = some.flatMap(({ forMs }) => forMs ?? [])
    const who = [...new Set(some.flatMap((one) => one.who))]
    return { ...some[0]!, who, forMs: times.length === 0 ? null : Math.max(...times) }
  })
}

/** Hosts sorted by their worst state, those that somebody has to see to first: for lists in which few are seen at once. */
export function worstFirst<Host extends Pick<ToldHost, 'states'>>(hosts: readonly Host[]): Host[] {
  return hosts.toSorted((a, b) => rankOf(a.states[0]) - rankOf(b.states[0]))
}
