/**
 * Headline: how the whole cluster is, in one sentence, what matters most first. It is the first line of
 * `dpr status --cluster`, `dpr top` and the console. Pure, and run by browsers as well.
 */
import type { ClusterHostJson } from '../api/control-api.ts'
import { someOf, type Tone } from '../words.ts'
import { isGone, rankOf, toldHosts, withoutNamesakes, type ToldHost } from './states.ts'

/** Part of the headline; `; ` goes between two of them. */
export interface Phrase {
  text: string
  tone: Tone
}

/**
 * Phrases of the headline: `2 of 5 hosts serve`, `refusing tcp/80: h1, h2`, `overloaded: h5 (load 2.27)`. A host is
 * named once, by its worst state.
 */
export function headline(all: readonly ClusterHostJson[]): Phrase[] {
  const hosts = toldHosts(withoutNamesakes(all)).filter(({ status }) => status !== 'left')
  const groups = Map.groupBy(
    hosts.filter(({ states: [{ word }] }) => word !== 'alive'),
    ({ states: [{ word, services }] }) => [word, services.join(', ')].filter(Boolean).join(' '),
  )
  const troubles = [...groups]
    .toSorted(([, [a]], [, [b]]) => rankOf(a!.states[0]) - rankOf(b!.states[0]))
    .map(([what, some]): Phrase => ({ text: `${what}: ${namesOf(some)}`, tone: some[0]!.states[0].tone }))
  return [...isolation(hosts), serving(hosts), ...troubles, ...builds(hosts)]
}

/** Phrase on a node that hears nobody: it is more likely to be away itself than all others are. */
function isolation(hosts: readonly ToldHost[]): Phrase[] {
  const self = hosts.find((host) => host.self)
  const others = hosts.filter((host) => !host.self)
  if (self === undefined || others.length < 2) return []
  if (!others.every((host) => isGone(host) || host.status === 'suspect')) return []
  return [{ text: `${self.name} hears none of the ${others.length} others`, tone: 'bad' }]
}

function serving(hosts: readonly ToldHost[]): Phrase {
  const count = hosts.filter(({ states }) => states.every(({ serves }) => serves)).length
  const [are, verb] = [hosts.length === 1 ? 'host' : 'hosts', count > 1 ? 'serve' : 'serves']
  if (count === hosts.length) return { text: `${count > 1 ? 'all ' : ''}${count} ${are} ${verb}`, tone: 'good' }
  return {
    text: `${count === 0 ? 'none' : count} of ${hosts.length} ${are} ${verb}`,
    tone: count === 0 ? 'bad' : 'doubtful',
  }
}

function namesOf(hosts: readonly ToldHost[]): string {
  if (hosts[0]!.states[0].word !== 'overloaded') return someOf(hosts.map(({ name }) => name))
  if (hosts.every(({ own }) => own?.requests?.refusing)) {
    return `${someOf(hosts.map(({ name }) => name))} (${hosts[0]!.states[0].details})`
  }
  const busiest = hosts.toSorted((a, b) => b.load - a.load)
  return someOf(busiest.map(({ name, states: [{ details }] }) => `${name} (${details})`))
}

/** Phrase on different versions, if nobody can say which is older. */
function builds(hosts: readonly ToldHost[]): Phrase[] {
  const isOrdered = hosts.some(({ states }) => states.some(({ word }) => word === 'older version'))
  const versions = [...new Set(hosts.flatMap(({ own }) => (own ? [own.version] : [])))]
  return isOrdered || versions.length < 2 ? [] : [{ text: `different versions: ${someOf(versions)}`, tone: 'doubtful' }]
}
