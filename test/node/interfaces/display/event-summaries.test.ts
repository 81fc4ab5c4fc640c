/** Event summaries. The input events were recorded on a real three-node cluster. */
import { expect, test } from 'vitest'
import { renderEvents } from '../../../../cli/commands/events.ts'
import type { MergedEventJson } from '../../../../node/base/schema/cluster-api.ts'
import { EVENT_TYPES } from '../../../../node/base/event-log.ts'
import { mergeEvents } from '../../../../node/interfaces/cluster-query/merged-events.ts'
import { severityOfEvent, describeEventType } from '../../../../node/interfaces/display/event-descriptions.ts'
import { eventSummariesOf } from '../../../../node/interfaces/display/event-summaries.ts'

/** Reads events from lines `seconds host type member address: why`; a dash stands for none. */
function events(lines: string, firstSeq = 100): MergedEventJson[] {
  return lines
    .trim()
    .split('\n')
    .map((line, seq) => {
      const [, seconds, host, type, member, address, why] = /^ *(\S+) (\S+) (\S+) (\S+) (\S+): (.*)$/u.exec(line)!
      const named = (text: string) => (text === '-' ? null : text)
      return {
        seq: firstSeq + seq,
        at: Number(seconds) * 1_000,
        ageMs: 0,
        type: type!,
        member: named(member!),
        address: named(address!),
        epoch: null,
        why: why!,
        host: host!,
        also: [],
      }
    })
}

const DRAIN = `
  1.0 h1 draining - -: drain requested; accepting no new connections
  1.1 h2 handoff-begun - 10.1.0.101: its flows are pulled, after h1: drained
  1.2 h2 handoff-ended - 10.1.0.101: 12 flows of 3 members in 152 ms
  1.3 h2 claimed h1 10.1.0.101: got it from h1, which drains
  1.3 h1 released h2 10.1.0.101: h2 has it
  1.4 h3 announcer - 10.1.0.101: h1 drains
  1.5 h3 announcer h2 10.1.0.101: it took it over`

test.each<[name: string, lines: string, said: string[]]>([
  ['a drain', DRAIN, ['- h1 was drained; h2 now owns 10.1.0.101']],
  [
    'an undrain shortly after a drain',
    `${DRAIN}
  6.0 h1 undrained - -: it takes new connections again, as it was told
  6.1 h1 claimed h2 10.1.0.101: its home, got it back from h2
  6.2 h2 released h1 10.1.0.101: its home is back`,
    ['- h1 was drained; h2 now owns 10.1.0.101', '- h1 accepts new connections again; it now owns 10.1.0.101'],
  ],
  [
    'a node failure and recovery',
    `
  1.0 h1 member-suspect h3 -: no answer
  2.0 h1 member-dead h3 -: silent
  2.1 h2 handoff-begun - 10.1.0.103: its flows are pulled, after h3: dead
  2.2 h2 claimed h3 10.1.0.103: h3, who announced it, is dead
  6.0 h2 flows-reset h3 -: its host is gone
  9.0 h1 member-alive h3 -: it answers
  9.4 h1 path h3 -: packets reach it`,
    ['bad h1 lost contact with h3; h2 now owns 10.1.0.103', '- h3 is back'],
  ],
  [
    'a node that claims its VIP again before its peers see it return',
    `
  2.0 h1 member-dead h2 -: silent
  2.2 h1 claimed h2 10.1.0.102: h2, who announced it, is dead
  8.0 h2 claimed - 10.1.0.102: its home
  8.1 h3 announcer h2 10.1.0.102: its home
  8.2 h1 member-alive h2 -: it answers`,
    ['bad h1 lost contact with h2; h1 now owns 10.1.0.102', '- h2 now owns 10.1.0.102', '- h2 is back'],
  ],
  [
    '"it" follows the node that it stands for',
    `
  1.0 h1 member-joined h2 -: new
  1.1 h3 claimed h2 10.1.0.103: got it from h2
  1.2 h2 claimed - 10.1.0.102: its home`,
    ['- h2 joined; it now owns 10.1.0.102; h3 now owns 10.1.0.103'],
  ],
  [
    'a restart, and a briefly unresponsive node',
    `
  1.0 h2 restarting - -: asked by SIGTERM
  1.5 h1 member-suspect h2 -: no answer
  2.0 h2 started - -: version 1
  9.0 h1 member-suspect h3 -: no answer`,
    ['warning h2 was restarted', 'warning h1 missed a reply from h3'],
  ],
  [
    'two nodes join and report events about other nodes',
    `
  1.0 h1 member-joined h2 -: new
  1.0 h1 member-joined h3 -: new
  1.1 h3 announcer h2 10.1.0.102: its home
  1.2 h2 claimed - 10.1.0.102: its home
  1.3 h3 claimed - 10.1.0.103: its home`,
    ['- h2 joined; it now owns 10.1.0.102', '- h3 joined; it now owns 10.1.0.103'],
  ],
  [
    'two nodes at once, where h10 must not match h1',
    `
  1.0 h1 draining - -: drain requested; accepting no new connections
  1.1 h10 draining - -: drain requested; accepting no new connections
  1.3 h2 claimed h10 10.1.0.110: got it from h10, which drains
  1.4 h3 claimed h1 10.1.0.101: got it from h1, which drains`,
    ['- h1 was drained; h3 now owns 10.1.0.101', '- h10 was drained; h2 now owns 10.1.0.110'],
  ],
  [
    'a VIP move, a health change and an unrelated event',
    `
  1.0 h3 announcer h2 10.1.0.101: it took it over
  1.2 h4 announcer h2 10.1.0.101: it took it over
  2.0 h1 health - -: tcp/80 is refused: nobody listens there
  30.0 h1 health - -: tcp/80 is healthy
  31.0 h1 of-a-later-version - -: nobody knows`,
    [
      '- h2 now owns 10.1.0.101',
      'bad h1: tcp/80 is refused: nobody listens there',
      '- h1: tcp/80 is healthy',
      '- h1: nobody knows',
    ],
  ],
])('%s', (_name, lines, said) => {
  expect(eventSummariesOf(events(lines)).map(({ tone, text }) => `${tone ?? '-'} ${text}`)).toEqual(said)
})

test('a summary lists its nodes, subject first, and keeps every event', () => {
  const [eventSummary] = eventSummariesOf(events(DRAIN))
  expect(eventSummary!.hosts).toEqual(['h1', 'h2', 'h3'])
  expect(eventSummary!.events).toHaveLength(7)
})

test('every event type has a description, and recoveries are informational', () => {
  expect(EVENT_TYPES.filter((type) => describeEventType(type) === undefined)).toEqual([])
  expect(describeEventType('toString')).toBeUndefined()
  expect(severityOfEvent({ type: 'resources', why: 'enough file descriptors again' })).toBeUndefined()
})

test.each<[name: string, lines: string, said: string[]]>([
  [
    'one service on several nodes',
    `1.0 h1 health h1 10.1.0.101: web is failing: status 502
     1.1 h2 health h2 10.1.0.102: web is failing: status 502`,
    ['h1, h2: web is failing: status 502'],
  ],
  [
    "a node's server, checked for its own address and for that of a peer",
    `1.0 h2 health h2 10.1.0.2: web is failing
     1.1 h2 health h2 10.1.0.1: web is failing`,
    ['h2: web is failing (local server, for connections to 10.1.0.2, 10.1.0.1)'],
  ],
  [
    'several services on one node, and another service on another node',
    `1.0 h1 health h1 -: web is refused: no listener
     1.1 h1 health h1 -: mail is refused: no listener
     1.2 h2 health h2 -: dns is refused: no listener`,
    ['h1: web, mail are refused: no listener', 'h2: dns is refused: no listener'],
  ],
  [
    'a failure just after a start',
    `1.0 h1 started - -: serving
     2.0 h1 health h1 -: web is failing`,
    ['h1 started', 'h1: web is failing'],
  ],
  [
    'a flapping service ends with its current state',
    `1.0 h1 health h1 -: web is failing
     2.0 h1 health h1 -: web is healthy
     3.0 h1 health h1 -: web is failing`,
    ['h1: web is failing', 'h1: web is healthy', 'h1: web is failing'],
  ],
])('health events name the node and the service: %s', (_name, lines, said) => {
  expect(eventSummariesOf(events(lines)).map(({ text }) => text)).toEqual(said)
})

test("dpr events does not list a node's failure under the address of a peer", () => {
  const [, row] = renderEvents(events('1.0 h2 health h2 10.1.0.1: web is failing')).split('\n')
  expect(row).toMatch(/health +h2 +- +- +web is failing \(local server, for connections to 10\.1\.0\.1\)$/u)
})

test('the name of a service does not determine the severity of its health event', () => {
  expect(severityOfEvent({ type: 'health', why: 'refused-mail is healthy' })).toBeUndefined()
})

test.each<[name: string, lines: string, said: string[]]>([
  [
    'a restarted node meets its peers late',
    `1 h1 started - -: version 1
     60 h1 member-joined h2 -: new
     60 h2 member-alive h1 -: rejoined`,
    ['h1 started', 'h1 is back'],
  ],
  [
    'a new node meets an old member late',
    `1 h1 started - -: version 1
     60 h1 member-joined h2 -: new
     60 h2 member-joined h1 -: new`,
    ['h1 started', 'h1 joined'],
  ],
  [
    'a join just after the first node started',
    `1 h1 started - -: version 1
     3 h1 member-joined h2 -: new
     3 h2 member-joined h1 -: new
     4 h2 started - -: version 1`,
    ['h1 started', 'h2 joined'],
  ],
  [
    'a join of a node whose own events are lost',
    `1 h1 started - -: version 1
     60 h1 member-joined h2 -: new`,
    ['h1 started', 'h2 joined'],
  ],
  [
    'a rolling restart',
    `1 h1 member-joined h2 -: new
     1 h1 member-joined h3 -: new
     2 h1 started - -: version 1
     3 h2 restarting - -: SIGTERM
     5 h2 member-joined h3 -: new
     5 h1 member-alive h2 -: rejoined
     6 h2 started - -: version 1`,
    ['h1 started', 'h2 was restarted'],
  ],
  [
    'a second drain',
    `1 h1 draining - -: drain requested; accepting no new connections
     2 h1 undrained - -: requested
     3 h1 draining - -: drain requested; accepting no new connections`,
    ['h1 was drained', 'h1 accepts new connections again', 'h1 was drained'],
  ],
  [
    'a warning during a drain',
    `1 h1 draining - -: drain requested; accepting no new connections
     2 h1 draining - -: the hook failed`,
    ['h1 was drained', 'h1: the hook failed'],
  ],
  [
    'two restarts, then a failure',
    `1 h1 restarting - -: SIGTERM
     2 h1 started - -: version 1
     3 h1 restarting - -: SIGTERM
     4 h1 started - -: version 1
     8 h2 member-dead h1 -: no response`,
    ['h1 was restarted', 'h1 was restarted', 'h2 lost contact with h1'],
  ],
  [
    'a crash loop',
    `1 h1 started - -: version 1
     4 h1 started - -: version 1`,
    ['h1 started', 'h1 started'],
  ],
  [
    'an ejection after a start',
    `1 h1 started - -: version 1
     2 h2 ejected h1 -: connections fail`,
    ['h1 started', 'h1: connections fail'],
  ],
  [
    'one failure of two addresses',
    `1 h1 move-failed - 10.1.0.101: timeout
     2 h1 move-failed - 10.1.0.102: timeout`,
    ['10.1.0.101, 10.1.0.102: timeout'],
  ],
  [
    'a repeated ban',
    `1 h1 ban - -: banned
     2 h1 ban - -: lifted
     3 h1 ban - -: banned`,
    ['h1: banned', 'h1: lifted', 'h1: banned'],
  ],
  [
    'different paths to one node',
    `1 h1 path h3 -: mac: same L2 segment
     2 h2 path h3 -: ipip: routed`,
    ['h3: mac: same L2 segment', 'h3: ipip: routed'],
  ],
])('no event is invented or hidden: %s', (_name, lines, said) => {
  expect(eventSummariesOf(mergeEvents(events(lines))).map(({ text }) => text)).toEqual(said)
})

test('a node that is still starting meets an old member', () => {
  const lines = `1 h1 member-joined h2 -: new
    1 h2 member-joined h1 -: new`
  expect(eventSummariesOf(events(lines, 1)).map(({ text }) => text)).toEqual(['h1 joined'])
})
