import { describe, expect, it } from 'vitest'
import type { SnapshotMember } from '../../../../../datapath/snapshot.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { memberOf } from '../../../members.ts'
import { DeadFlowEvents } from '../../../../../node/features/flows/resets/dead-hosts.ts'

type Existing = SnapshotMember['existing']

/** Simulates h1's view of host h2 and returns the events of each update. */
function eventSummary() {
  const updates = new DeadFlowEvents()
  const self = memberOf('h1', {}, { self: true })
  const state = { flows: 7, bootId: 'boot-1' }
  let last: Existing = 'forward'
  const look = (status: Member['status'], existing: Existing): string[] => {
    const isChanged = existing !== last
    last = existing
    const there = { existing: () => existing, flowsAt: () => state.flows }
    const member = memberOf('h2', { bootId: state.bootId }, { status })
    return updates
      .update([self, member], there, isChanged)
      .map(({ type, member: name, why }) => `${type} ${name} ${why}`)
  }
  look('alive', 'forward')
  return { state, look }
}

const HELD = 'flows-held h2 no gossip, and no answer from its host so far: 7 flows to it are held'
const GONE = 'flows-reset h2 its host answers no probe: 7 flows to it are reset'

describe('events about flows to a dead node', () => {
  it('are recorded once when the flows are held and once when they are reset', () => {
    const { look } = eventSummary()
    expect(look('suspect', 'forward')).toEqual([])
    expect(look('dead', 'hold')).toEqual([HELD])
    expect(look('dead', 'hold')).toEqual([])
    expect(look('dead', 'reset')).toEqual([GONE])
    expect(look('dead', 'reset')).toEqual([])
    // The dead member answers for a moment: that is no other death.
    expect([look('dead', 'forward'), look('dead', 'hold'), look('dead', 'reset')]).toEqual([[], [], []])
  })

  it('are recorded again for the next failure', () => {
    const { look } = eventSummary()
    look('dead', 'hold')
    look('dead', 'reset')
    look('alive', 'forward')
    expect([look('dead', 'hold'), look('dead', 'reset')]).toEqual([[HELD], [GONE]])
  })

  it('report a host reboot, unless the flows were already reset', () => {
    const { look, state } = eventSummary()
    look('dead', 'hold')
    Object.assign(state, { bootId: 'boot-2', flows: 1 })
    expect(look('alive', 'forward')).toEqual(['flows-reset h2 the host has rebooted: 1 flow to it is reset'])
    look('dead', 'hold')
    look('dead', 'reset')
    state.bootId = 'boot-3'
    expect(look('alive', 'forward')).toEqual([])
  })

  it('are not recorded without flows, or if only the daemon is dead', () => {
    const { look, state } = eventSummary()
    expect(look('dead', 'forward')).toEqual([])
    state.flows = 0
    expect([look('dead', 'hold'), look('dead', 'reset')]).toEqual([[], []])
    state.bootId = 'boot-2'
    expect(look('alive', 'forward')).toEqual([])
  })
})
