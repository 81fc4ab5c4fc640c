/**
 * Meaning of each type of event, in few words, and how bad it is. docs/troubleshooting.md has more. Pure, and run by
 * browsers as well.
 */
import type { HappeningJson } from '../api/control-api.ts'
import type { EventType } from '../event-book.ts'
import type { Tone } from '../words.ts'

type Told = Pick<HappeningJson, 'type' | 'why'>

export const EVENT_WORDS: Readonly<Record<EventType, { says: string; tone?: Exclude<Tone, 'good'> }>> = {
  'member-joined': { says: 'a member is heard of for the first time' },
  'member-alive': { says: 'a member answers again' },
  'member-suspect': {
    says: 'a member does not answer in time: in a moment it does again, or is dead',
    tone: 'doubtful',
  },
  'member-dead': { says: 'a member answers nobody: others get its clients', tone: 'bad' },
  'member-left': { says: 'a member was stopped, and said goodbye' },
  'member-forgotten': { says: 'a member that is gone is no longer listed' },
  'member-recalled': { says: 'a forgotten member is listed again' },
  stranger: { says: 'somebody without the cluster key, or without leave, wanted to join', tone: 'doubtful' },
  twin: { says: 'two nodes have one identity: its files were copied', tone: 'bad' },
  path: { says: 'how packets get from one host to another has changed' },
  wireguard: { says: 'the encrypted tunnel was made anew' },
  'reached-at': { says: 'others reach the host at another address than before' },
  claimed: { says: 'the host has a published address from now on' },
  released: { says: 'the host has a published address no more' },
  announcer: { says: 'a published address is at another host' },
  'claim-refused': {
    says: 'an address looks free, and the host does not take it: somebody may have it',
    tone: 'doubtful',
  },
  'claim-doubted': { says: 'a member claims an address, and does not answer there', tone: 'doubtful' },
  lapsed: { says: 'the host took itself for cut off, and announced nothing', tone: 'bad' },
  resumed: { says: 'the host announces its addresses again' },
  'address-conflict': { says: 'another machine claims a published address', tone: 'bad' },
  names: { says: 'clients are told other addresses by DNS' },
  'handoff-begun': { says: 'the new host of an address asks for its connections' },
  'handoff-ended': { says: 'the new host of an address knows its connections' },
  'flow-disputed': { says: 'two members say that they have the same connections', tone: 'doubtful' },
  'flows-held': { says: 'connections of a silent member wait for it', tone: 'doubtful' },
  'flows-reset': { says: 'clients of a dead member were told, and may connect anew', tone: 'bad' },
  started: { says: 'the daemon of the host serves' },
  draining: { says: 'the host takes no new connections', tone: 'doubtful' },
  undrained: { says: 'the host takes new connections again' },
  restarting: { says: 'the daemon of the host restarts: connections go on', tone: 'doubtful' },
  stopping: { says: 'the daemon of the host stops', tone: 'doubtful' },
  reloaded: { says: 'another configuration is in force' },
  unsure: { says: 'the host stood still, and doubted what it knew', tone: 'doubtful' },
  resources: { says: 'the host runs out of something', tone: 'doubtful' },
  health: { says: 'a server is well, or not' },
  ejected: { says: 'connections to a backend node fail, so other nodes get its new ones', tone: 'bad' },
  restored: { says: 'an ejection has ended' },
  'load-source': { says: 'the load is measured in another way' },
  policy: { says: 'somebody set the policy of the cluster' },
}

/** Tone of an event; undefined: nothing is wrong with it. */
export function toneOfEvent({ type, why }: Told): Exclude<Tone, 'good'> | undefined {
  if (type === 'health' && /failing|refused/u.test(why)) return 'bad'
  // News that something is well again has the same type.
  return why.endsWith('again') ? undefined : wordsOfEvent(type)?.tone
}

/** Words on a type of event; undefined: it is of a later version. */
export function wordsOfEvent(type: string): (typeof EVENT_WORDS)[EventType] | undefined {
  return Object.hasOwn(EVENT_WORDS, type) ? EVENT_WORDS[type as EventType] : undefined
}
