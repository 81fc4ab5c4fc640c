/** Upgrade tests for real-world host set-ups. See set-up.ts. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { epochMs } from '../../lab/load/steady.ts'
import { copyCheckout, olderPackage, packVersions } from '../lab/package/packages.ts'
import { TODAY, UpdatedCluster } from './cluster.ts'
import { clusterPlans } from './plans.ts'
import type { Version } from './set-up.ts'

/** Time limit that allows for the first run, in which Debian and the released versions are fetched. */
const FETCH_MS = 900_000
const STEP_MS = 900_000

const plans = await clusterPlans(process.env['SET_UPS']?.split(','))
let packages: string

beforeAll(async () => {
  packages = mkdtempSync(join(tmpdir(), 'dpr-updates-'))
  await packVersions(packages, [TODAY])
  const setUps = plans.flatMap(({ hosts }) => hosts.flatMap((host) => host.setUps))
  if (setUps.some(({ update }) => update !== undefined)) copyCheckout(join(packages, 'checkout'))
}, FETCH_MS)
afterAll(() => rmSync(packages, { recursive: true, force: true }))

describe.each(plans.map((plan) => [plan.what, plan] as const))('%s', (_, plan) => {
  const { versions, fails } = plan
  let cluster: UpdatedCluster

  beforeAll(async () => {
    for (const version of new Set(versions)) {
      // 501e46e has no package: it is installed from a checkout.
      if (version !== '501e46e' && version !== 'today') olderPackage(packages, version)
    }
    cluster = await UpdatedCluster.start(`update${process.pid}-${plans.indexOf(plan)}`, plan, packages)
  }, FETCH_MS)
  afterAll(() => cluster?.stop(), STEP_MS)

  /** Updates one host after another, as the manual says. */
  async function update(version: Version): Promise<void> {
    try {
      const lost = await cluster.idleLosses(async () => {
        for (const host of cluster.hosts) {
          const sinceMs = epochMs()
          const runsMs = await host.update(version)
          await cluster.everybodyServes()
          const callsMs = host.setUps.some(({ isClosedMeanwhile }) => isClosedMeanwhile) ? runsMs : sinceMs
          expect(await cluster.losses(callsMs), host.name).toEqual([])
        }
      })
      expect(lost).toEqual([])
    } catch (error) {
      console.error(cluster.lastWords())
      throw error
    }
  }

  for (const [index, version] of versions.slice(1).entries()) {
    const test = version === 'today' && fails ? it.fails : it
    test(`loses no connection from ${versions[index]} to ${version}`, () => update(version), STEP_MS)
  }
})
