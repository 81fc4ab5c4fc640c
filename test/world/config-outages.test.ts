/** A change of the services, or a reload, that would leave a working service without a node. */
import { describe, expect, test } from 'vitest'
import { CONTAINER_LABEL } from '../../lab/world/machine/container-engine.ts'
import { PRIMARY_PATH } from '../../lab/world/spec.ts'
import type { ConfigJson, ValidateJson } from '../../node/base/schema/config-api.ts'
import { signText } from '../../node/features/configuration/operator-key.ts'
import { permitText } from '../../node/interfaces/configuration/messages.ts'
import { run } from './changes.ts'
import { inCluster, type Cluster } from './cluster.ts'
import { applyOn, keyOf, OPERATOR, storedOn, TRUST } from './documents.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const VIP = '10.1.0.101'
const FAILING = { type: 'http', path: PRIMARY_PATH }
const web = (keys: object = {}) => ({ name: 'web', protocol: 'tcp', port: 80, ...keys })
const setup = (services = [web()]) => ({
  nodes: 2,
  config: { ...TRUST, services, checks: { wrong: FAILING } },
  prepare: (c: Cluster) => c.site.nodes.forEach((node) => (node.isPrimary = false)),
})
const DRY = { dryRun: true }

test('a change that takes a working service down needs force', () =>
  inCluster(setup(), async (c) => {
    const services = [web({ check: FAILING })]
    const text = 'web would lose all its nodes: h1, h2: the check fails (status 503)'
    for (const dryRun of [true, false])
      expect(await run(c, services, { dryRun })).toContain(`E_SERVICE_OUTAGE: ${text}`)
    expect([storedOn(c, 'h1'), await c.warnings(), await c.events('health')]).toEqual([undefined, '', []])
    expect(await run(c, services, { force: true })).toMatchObject({ warnings: expect.arrayContaining([text]) })
  }))

describe('dpr config apply', { tags: 'long' }, () => {
  test.each<[string, object[], string]>([
    ['a mistyped node', [web({ nodes: ['hl'] })], 'no node matches hl'],
    ['a label that no node has', [web({ nodes: ['role=wbe'] })], 'no node matches role=wbe'],
    ['a VIP that no node publishes', [web({ name: undefined, vips: ['10.1.0.110'] })], 'no node publishes 10.1.0.110'],
    ['a target port without a server', [web({ targetPort: 8_080 })], 'nothing is listening on tcp/8080'],
    ['a mistyped port', [web({ port: 81 })], 'nothing is listening on tcp/81'],
    ['a second port without a server', [web({ port: undefined, ports: [80, 81] })], 'nothing is listening on tcp/81'],
    ['a wrong named check', [web({ check: { use: 'wrong' } })], 'status 503'],
    ['a primary check that no node passes', [web({ mode: 'single-primary', check: FAILING })], 'status 503'],
    ['a label that no container has', [web({ containers: 'app=wbe' })], 'app=wbe'],
    ['a rename with a mistyped node', [web({ name: 'shop', nodes: ['hl'] })], 'shop would lose'],
    [
      'a broken service that takes over a VIP',
      [web(), web({ name: 'shop', vips: [VIP], nodes: ['hl'] })],
      'shop would lose',
    ],
  ])('refuses %s', (_, services, why) =>
    inCluster(setup(), async (c) => {
      expect(await run(c, services)).toMatch(new RegExp(`E_SERVICE_OUTAGE: .*${why}`, 'u'))
    }),
  )

  test('refuses a mistyped VIP that also changes the name', () =>
    inCluster(setup([web({ name: undefined, vips: [VIP] })]), async (c) => {
      expect(await run(c, [web({ name: undefined, vips: ['10.1.0.110'] })])).toContain('no node publishes')
    }))

  test.each<[string, object[]]>([
    ['a new service without a server', [web(), web({ name: 'new', port: 81, nodes: ['h9'] })]],
    ['a new service at a future VIP', [web(), web({ name: 'new', vips: ['10.1.0.110'] })]],
    ['a removal', [web({ name: 'other', port: 81 })]],
    ['a rename with a check that passes', [web({ name: 'shop', check: { type: 'http' } })]],
    ['a move to a node that has a server', [web({ nodes: ['h2', 'h9'] })]],
    ['a label that a container has', [web({ containers: CONTAINER_LABEL })]],
  ])('accepts %s', (_, services) =>
    inCluster(setup([web({ nodes: ['h1'] })]), async (c) => {
      const warnings = expect.not.arrayContaining([expect.stringContaining('known to serve')])
      expect(await run(c, services, DRY)).toMatchObject({ changed: true, warnings })
    }),
  )

  test('accepts a check that passes on one node, and any change of a service that is down', () =>
    inCluster(setup([web(), web({ name: 'down', port: 81 })]), async (c) => {
      c.node('h2').isPrimary = true
      const services = [web({ check: FAILING }), web({ name: 'down', port: 81, nodes: ['hl'] })]
      expect(await run(c, services)).toMatchObject({ version: 1 })
    }))

  test.each<[string, (c: Cluster) => unknown]>([
    ['away', (c) => c.powerOff('h2')],
    ['drained', (c) => c.post('h2', 'drain')],
  ])('refuses to leave a service only to a node that is %s', (state, fault) =>
    inCluster(setup(), async (c) => {
      await fault(c)
      await c.pass(10_000)
      expect(await run(c, [web({ nodes: ['h2'] })])).toContain(`h2: the node is ${state}`)
    }),
  )

  test('refuses a rollback to services that no longer work', () =>
    inCluster(setup([web({ check: FAILING })]), async (c) => {
      await run(c, [web()])
      expect(await run(c, { kind: 'rollback' })).toContain('E_SERVICE_OUTAGE')
    }))

  test('refuses a return to files that no longer work', () =>
    inCluster(setup([web({ check: FAILING })]), async (c) => {
      await applyOn(c, 'h1', [web()])
      await c.pass(5_000)
      expect(await run(c, { kind: 'rollback' })).toContain('E_SERVICE_OUTAGE')
    }))

  test('claims nothing about a selected node that cannot try a change', () =>
    withScriptedPeer(setup(), async (c, peer) => {
      c.node('h1').isPrimary = false
      peer.advertise({ document: { version: 0, hash: '' } })
      await c.pass(1_000)
      const warnings = [expect.stringContaining('no node is known to serve web')]
      expect(await run(c, [web({ check: FAILING })], DRY)).toMatchObject({ warnings })
      expect(await run(c, [web({ check: FAILING, nodes: ['h1'] })], DRY)).toContain('E_SERVICE_OUTAGE')
    }))

  test('runs checks only with the signature of an operator key for these services and this member', () =>
    inCluster(setup(), async (c) => {
      const services = [web({ check: FAILING })]
      const [h1, h2] = await Promise.all(c.names.map(async (name) => (await c.get<ConfigJson>(name, 'config')).id!))
      const permitOf = (key = OPERATOR, member = h1!, signed = services) =>
        signText(key, 'trial', permitText(member, JSON.stringify(signed), false))
      const outagesWith = async (permit?: object) =>
        (await c.post<ValidateJson>('h1', 'config/validate', { services, permit })).outages
      expect(await outagesWith(permitOf())).toHaveLength(1)
      for (const permit of [
        undefined,
        permitOf(keyOf('other')),
        permitOf(OPERATOR, h2),
        permitOf(OPERATOR, h1, [web()]),
      ])
        expect(await outagesWith(permit)).toEqual([])
      const keyless = { ...DRY, key: async () => undefined }
      expect(await run(c, services, keyless)).toMatchObject({ warnings: [expect.stringContaining('operator key')] })
      expect(await run(c, [web({ nodes: ['hl'] })], keyless)).toContain('E_SERVICE_OUTAGE')
    }))
})

describe('dpr node reload', { tags: 'long' }, () => {
  async function outagesOn(c: Cluster, name: string, changes: object): Promise<unknown> {
    Object.assign(c.node(name).config, changes)
    return (await c.post<Pick<ValidateJson, 'outages'>>(name, 'reload/trial')).outages
  }

  test('finds a failing check only on the last serving node, and a mistyped node on any', () =>
    inCluster(setup(), async (c) => {
      expect(await outagesOn(c, 'h1', { services: [web({ nodes: ['hl'] })] })).toMatchObject([{ service: 'web' }])
      const failing = { services: [web({ check: FAILING })] }
      expect(await outagesOn(c, 'h1', failing)).toEqual([])
      await c.reload('h1', failing)
      await c.pass(3_000)
      expect(await outagesOn(c, 'h2', failing)).toEqual([{ service: 'web', why: 'h2: the check fails (status 503)' }])
      expect(await outagesOn(c, 'h2', { services: [web({ check: { type: 'http' } })] })).toEqual([])
    }))

  test('accepts a move to a peer, and finds the loss of the label that a document selects', () =>
    inCluster(setup([web({ nodes: ['h1'] })]), async (c) => {
      expect(await outagesOn(c, 'h1', { services: [web({ nodes: ['h2'] })] })).toEqual([])
      await c.reload('h1', { services: [web({ nodes: ['h1'] })], labels: { role: 'web' } })
      await run(c, [web({ nodes: ['role=web'] })])
      expect(await outagesOn(c, 'h1', { labels: { role: 'wbe' } })).toMatchObject([{ why: 'no node matches role=web' }])
    }))
})
