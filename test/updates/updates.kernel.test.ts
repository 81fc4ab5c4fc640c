/** Upgrade tests for real-world host set-ups. See set-up.ts. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { epochMs } from '../../lab/load/steady.ts'
import { copyCheckout, olderPackage, packVersions } from '../lab/package/packages.ts'
import { PREVIOUS_RELEASE } from '../older-version.ts'
import { hasCheckout, TODAY, UpdatedCluster, type Version } from './cluster.ts'
import { clusterPlans } from './plans.ts'

/** Time limit that allows for the first run, in which Debian and the previous release are fetched. */
const FETCH_MS = 900_000
const STEP_MS = 900_000

const plans = await clusterPlans(process.env['SET_UPS']?.split(','))
let packages: string

beforeAll(async () => {
  packages = mkdtempSync(join(tmpdir(), 'dpr-updates-'))
  await packVersions(packages, [TODAY])
  olderPackage(packages, PREVIOUS_RELEASE)
  const setUps = plans.flatMap(({ hosts }) => hosts.flatMap((host) => host.setUps))
  if (hasCheckout(setUps)) copyCheckout(join(packages, 'checkout'))
}, FETCH_MS)
afterAll(() => rmSync(packages, { recursive: true, force: true }))

describe.each(plans.map((plan) => [plan.what, plan] as const))('%s', (_, plan) => {
  let cluster: UpdatedCluster

  beforeAll(async () => {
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

  it('loses no connection in the upgrade', () => update(TODAY), STEP_MS)
  it('loses no connection in the rollback', () => update(PREVIOUS_RELEASE), STEP_MS)
})
