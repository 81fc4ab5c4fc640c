/** Checks that the upgrade tests leave out no release, and that sharing a cluster changes no set-up. */
import { expect, test } from 'vitest'
import { clusterPlans } from './plans.ts'
import { VERSIONS } from './set-up.ts'

const plans = await clusterPlans()

test('each release is upgraded directly to this version in some set-up', () => {
  const upgraded = plans.filter(({ fails }) => !fails).map(({ versions }) => versions[versions.indexOf('today') - 1])
  expect(new Set(upgraded)).toEqual(new Set(VERSIONS.slice(0, -1)))
})

test('each set-up runs with its own versions, supervisor and expected result', () => {
  for (const plan of plans) {
    for (const host of plan.hosts) {
      for (const { what, versions = VERSIONS, supervisor = host.supervisor, fails } of host.setUps) {
        const planned = [plan.versions.slice(0, versions.length), host.supervisor, plan.fails]
        expect(planned, what).toEqual([versions, supervisor, fails !== undefined])
      }
    }
  }
})
