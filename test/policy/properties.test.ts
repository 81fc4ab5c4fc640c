/**
 * Property tests for all views, including absurd ones: which members never get flows, when flows never stay local, and
 * that results are finite.
 * @module-tag long
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { policies } from '../../policy/policies.ts'
import type { PolicyMember, PolicyName, PolicyView } from '../../policy/types.ts'
import { PROPERTY_RUNS, absurdViews, seeds, views } from './arbitrary-views.ts'
import { average, fullFrom, rampAmong } from './reference/policies.ts'
import { asUsed, isPanic, mayReceive, suspicionCounts } from './reference/service.ts'
import { settingsWith, slotsOf } from './views.ts'

const SETTINGS = settingsWith({ maglevSlots: 211 })
const redirecting: PolicyName[] = ['above-average', 'ring', 'hash', 'router']
const named = (view: PolicyView, index: number): PolicyMember => view.members.find((m) => m.index === index)!
const selfOf = (view: PolicyView): PolicyMember => view.members.find((m) => m.self)!

async function forEveryView(arbitrary: typeof views, holds: (view: PolicyView, seed: number) => void): Promise<void> {
  await fc.assert(fc.property(arbitrary, seeds, holds), PROPERTY_RUNS)
}

describe.each(redirecting)('%s', (name) => {
  const tableFor = (view: PolicyView, seed: number) => policies[name](view, { ...SETTINGS, name }, seed)

  it('sends nothing to a member that is refused, dead, gone, draining or unreachable', async () => {
    await forEveryView(views, (view, seed) => {
      const table = tableFor(view, seed)
      const nobody = !view.members.some((member) => mayReceive(member, view, SETTINGS))
      for (const index of new Set(nobody ? table.ring : [...table.ring, ...table.hashTable])) {
        const member = named(view, index)
        expect([member.status === 'dead', member.status === 'left', member.draining]).toEqual([false, false, false])
        expect(member.health).not.toBe('refused')
        expect(member.reachable).toBe(true)
      }
    })
  })

  it('sends nothing to a failing member while the healthy ones can carry the load', async () => {
    await forEveryView(views, (view, seed) => {
      if (isPanic(view, SETTINGS)) return
      const { ring, hashTable } = tableFor(view, seed)
      const health = new Set([...ring, ...hashTable].map((index) => named(view, index).health))
      expect(health).toEqual(new Set(['healthy']))
    })
  })

  it('sends nothing to a suspect, or treats suspects as alive if there are too many', async () => {
    await forEveryView(views, (view, seed) => {
      const table = tableFor(view, seed)
      if (suspicionCounts(view)) {
        // A flow that goes by its hash is looked for where it went before, until that member is dead.
        if (name === 'hash') return
        for (const index of table.ring) expect(named(view, index).status).toBe('alive')
        return
      }
      const members = view.members.map((m) => (m.status === 'suspect' ? { ...m, status: 'alive' as const } : m))
      expect(table).toEqual(tableFor({ members }, seed))
    })
  })

  it('keeps nothing on a host that must not serve while another may', async () => {
    await forEveryView(views, (view, seed) => {
      const { localLimit, ring, hashTable } = tableFor(view, seed)
      const self = selfOf(view)
      if (mayReceive(self, view, SETTINGS)) return
      expect(localLimit).toBe(0)
      expect(ring).not.toContain(self.index)
      if (!view.members.some((member) => mayReceive(member, view, SETTINGS))) {
        expect(ring).toEqual([])
        expect(hashTable).toEqual([self.index])
        return
      }
      expect(ring.length).toBeGreaterThan(0)
      expect(hashTable).not.toContain(self.index)
    })
  })

  it('does not depend on the order of the view and does not modify it', async () => {
    await forEveryView(views, (view, seed) => {
      const before = structuredClone(view)
      const table = tableFor(view, seed)
      expect(tableFor({ members: view.members.toReversed() }, seed)).toEqual(table)
      expect(view).toEqual(before)
    })
  })

  it('keeps every share, to a slot, when the seed rotates the ring', async () => {
    await forEveryView(views, (view, seed) => {
      const ring = slotsOf(tableFor(view, seed).ring)
      const turned = slotsOf(tableFor(view, seed + 1).ring)
      for (const index of new Set([...ring.keys(), ...turned.keys()])) {
        expect(Math.abs((ring.get(index) ?? 0) - (turned.get(index) ?? 0))).toBeLessThanOrEqual(1)
      }
    })
  })

  it('returns a finite limit and valid indices for absurd numbers', async () => {
    await forEveryView(absurdViews, (view, seed) => {
      const { localLimit, ring, hashTable } = tableFor(view, seed)
      expect(Number.isSafeInteger(localLimit)).toBe(true)
      expect(localLimit).toBeGreaterThanOrEqual(0)
      expect(hashTable.length).toBeGreaterThan(0)
      for (const index of new Set([...ring, ...hashTable])) expect(named(view, index)).toBeDefined()
    })
  })
})

describe('above-average', () => {
  const tableFor = (view: PolicyView, seed: number) => policies['above-average'](view, SETTINGS, seed)
  const receiversOf = (view: PolicyView) => view.members.filter((member) => mayReceive(member, view, SETTINGS))
  const rampOf = (view: PolicyView, member: PolicyMember) => rampAmong(receiversOf(view), member, SETTINGS)

  it('redirects nothing while this host may serve, and is at or below the average for its ramped capacity', async () => {
    await forEveryView(views, (view, seed) => {
      const self = selfOf(view)
      if (!mayReceive(self, view, SETTINGS)) return
      const atAverage = average(view, SETTINGS) * self.capacityFlows
      const ramp = rampOf(view, self)
      const least = ramp === 1 ? atAverage : ramp * atAverage - 1
      expect(tableFor(view, seed).localLimit).toBeGreaterThan(least * (1 - 1e-12) - (ramp === 1 ? 0 : 1e-9))
    })
  })

  it('gives no peer more than twice its capacity share, and less during slow start', async () => {
    await forEveryView(views, (view, seed) => {
      if (!mayReceive(selfOf(view), view, SETTINGS) || rampOf(view, selfOf(view)) < 1) return
      const { ring } = tableFor(view, seed)
      const whole = receiversOf(view).reduce((sum, { capacity }) => sum + capacity, 0)
      for (const [index, slots] of slotsOf(ring)) {
        const { self, capacity } = named(view, index)
        if (self) continue
        const ramp = rampOf(view, named(view, index))
        expect(slots).toBeLessThan((2 * ramp * capacity * ring.length) / whole + 1)
      }
    })
  })

  it('sends only replacement flows to a peer whose fresh report is at or above the average', async () => {
    await forEveryView(views, (view, seed) => {
      if (!mayReceive(selfOf(view), view, SETTINGS) || rampOf(view, selfOf(view)) < 1) return
      const A = average(view, SETTINGS)
      for (const index of new Set(tableFor(view, seed).ring)) {
        const member = asUsed(named(view, index), view)
        const { self, reportAgeMs, load, myFlows, myFlowsAtReport, capacityFlows } = member
        if (self || reportAgeMs > SETTINGS.reportFreshMs) continue
        const estimate = Math.max(0, load + (myFlows - myFlowsAtReport) / capacityFlows)
        expect(estimate).toBeLessThan(fullFrom(member, estimate, A))
      }
    })
  })
})
