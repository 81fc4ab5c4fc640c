/** A voter's grant under late and reordered messages. */
import { expect, test } from 'vitest'
import type { Attempt } from '../../../../../node/features/maintenance/deploy/messages.ts'
import { GRANT_MS, Voter, type VoterParts } from '../../../../../node/features/maintenance/deploy/voter.ts'

const PARTS: VoterParts = { send: () => undefined, isMember: () => true, save: () => undefined, nowMs: () => 0 }
const vote = (voter: Voter, from: string, attempt: Attempt, isStarted = false) =>
  voter.vote(from, { type: 'vote', attempt, ticket: 1, isHolder: false, isStarted }).vote

test.each<[string, (voter: Voter) => unknown, boolean]>([
  ['its release', (voter) => voter.release('h1', [2, 5], false), false],
  ["a release by the holder's next daemon", (voter) => voter.release('h1', [3, 0], false), false],
  ['the release of an earlier attempt', (voter) => voter.release('h1', [2, 4], false), true],
  ["a release by the holder's previous daemon", (voter) => voter.release('h1', [1, 9], false), true],
  ['a release by another node', (voter) => voter.release('h3', [9, 9], false), true],
  ['a request from before the start', (voter) => vote(voter, 'h1', [2, 5]), true],
  ['the request of an earlier attempt', (voter) => expect(vote(voter, 'h1', [2, 4])).toBe('queued'), true],
])('a started grant after %s', (_, receive, blocks) => {
  let nowMs = 0
  const voter = new Voter({ ...PARTS, nowMs: () => nowMs })
  vote(voter, 'h1', [2, 5], true)
  receive(voter)
  nowMs += GRANT_MS
  expect(vote(voter, 'h2', [1, 1])).toBe(blocks ? 'expired' : 'granted')
})
