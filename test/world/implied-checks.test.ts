/** Services without a written check, with whole daemons: before and after the first pass, restarts, roles and deploys. */
import { describe, expect, it } from 'vitest'
import { renderStatus } from '../../cli/commands/status.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { signDocument } from '../../node/features/configuration/document.ts'
import { problems } from '../../node/interfaces/display/problems.ts'
import { run } from './changes.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { CLUSTER, OPERATOR, TRUST } from './documents.ts'
import { after, deploy, DONE, failing, respond, type Status } from './web-responses.ts'

const LONG = { tags: 'long' }
const WEB = { name: 'web', protocol: 'tcp', port: 80 }

function site(status: Status, keys: object = {}): Setup {
  return {
    nodes: 2,
    config: { ...TRUST, services: [{ ...WEB, ...keys }] },
    prepare: (c) => respond(c, status, ...c.names),
  }
}

const serviceOn = async (c: Cluster, name: string) => (await c.status(name)).services[0]!
const problemsOf = async (c: Cluster) => problems(await c.get<ClusterJson>('h1', 'cluster/status'))

it('a check counts from its first pass on, also after a reboot', { tags: 'long' }, () =>
  inCluster(site(503), async (c) => {
    expect(await serviceOn(c, 'h1')).toMatchObject({ health: 'healthy', checked: false })
    expect(renderStatus(await c.status('h1'), (_, text) => text)).toContain(
      'listener test only (implied check: status 503)',
    )
    expect([await problemsOf(c), await c.request()]).toEqual([[], 'h1'])
    await after(c, 200, 'h1', 'h2')
    expect(await serviceOn(c, 'h1')).toMatchObject({ health: 'healthy', checked: true })
    expect([await after(c, 502, 'h1'), await c.request()]).toEqual(['h1', 'h2'])
    c.powerOff('h1')()
    await c.pass(10_000)
    expect([await failing(c), await c.request()]).toEqual(['h1', 'h2'])
  }),
)

it.each<Status>([503, 404, 'closed'])(
  'a site that gives %s raises no warning, and its deploy says what it cannot verify',
  (status) =>
    inCluster(site(status), async (c) => {
      expect(await problemsOf(c)).toEqual([])
      expect(await deploy(c, 'h1', status, undefined, false)).toMatch(
        /^warning: web: only the listener was tested.*\ndeploy complete$/u,
      )
      expect(await deploy(c, 'h1', status, () => c.node('h1').kill('server'))).toMatch(/^E_DEPLOY_UNHEALTHY /u)
    }),
)

it('a deploy stops at a crashed release', () =>
  inCluster(site(200), async (c) => {
    for (const status of [502, 404]) expect(await deploy(c, 'h1', status)).toMatch(/^E_DEPLOY_UNHEALTHY /u)
    expect(await deploy(c, 'h1', 200)).toBe(DONE)
  }))

it('only a hung server loses its role', () =>
  inCluster(site(200, { mode: 'active-passive', nodes: ['h1', 'h2'] }), async (c) => {
    const active = async () => (await serviceOn(c, 'h2')).activeNodes![0]?.name
    respond(c, 503, 'h1')
    expect(await c.watch(12_000, active)).toEqual(['h1'])
    expect(await problemsOf(c)).toEqual([])
    c.node('h1').server!.stall()
    await c.within(15_000, async () => (await active()) === 'h2')
    c.terminate('h1')()
    expect(await c.watch(12_000, active)).toEqual(['h2'])
  }))

describe('a check', LONG, () => {
  it('starts as new after check: none, which keeps the listener test', () =>
    inCluster(site(200), async (c) => {
      expect(await after(c, 503, 'h1')).toBe('h1')
      for (const keys of [{ check: 'none' }, {}]) {
        await c.reload('h1', { services: [{ ...WEB, ...keys }] })
        await c.pass(3_000)
        expect(await serviceOn(c, 'h1')).toMatchObject({ health: 'healthy', checked: false })
        const start = c.node('h1').kill('server')
        await c.within(6_000, async () => (await serviceOn(c, 'h1')).health === 'refused')
        start()
      }
    }))
})

describe('a shared document', () => {
  it('with retired keys is no change, and equals the file', () => {
    const check = { type: 'web', learn: true, reuse: true, timeoutMs: 2_000 }
    return inCluster(site(200, { check }), async (c) => {
      const body = { services: [{ ...WEB, check }], previous: null }
      await c.post('h1', 'config', {
        document: signDocument(OPERATOR, body, undefined, { cluster: CLUSTER, by: 'h1', signedAtMs: 0 }),
      })
      await c.pass(5_000)
      expect(await run(c, body.services, { dryRun: true })).toMatchObject({ version: 1, diff: { changed: [] } })
      expect(await c.post('h2', 'reload')).not.toHaveProperty('notInForce')
      expect([await c.warnings(), await after(c, 404, 'h1')]).toEqual(['', 'h1'])
    })
  })

  it('with check: none is in force on all nodes', () =>
    inCluster(site(200), async (c) => {
      expect(await run(c, [{ ...WEB, check: 'off' }])).toMatchObject({ changed: true })
      expect([await after(c, 503, 'h2'), (await serviceOn(c, 'h2')).checked]).toEqual(['', false])
    }))
})
