/** The shared document with real daemons: a transfer of many pages, the catch-up at start, and a start alone. */
import { truncateSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, expect, it } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import type { ConfigJson } from '../../node/base/schema/config-api.ts'
import type { SharedDocument } from '../../node/features/configuration/document.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { bareLab } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { documentOf, marked, TRUST } from '../world/documents.ts'
import { logLines, metric, sh, SUPERVISED, untilConverged, writeConfig } from './hosts.ts'
import { keepConnections } from './lossless.ts'

const NAME = `doc${process.pid}`

afterAll(() => labDown(NAME))

it('a node that was stopped fetches the document before it serves, and keeps it', { tags: 'long' }, async () => {
  const lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, overrides: { h1: TRUST, h2: TRUST } })
  const apply = ({ signed }: SharedDocument) => controlPost(lab.paths('h1').socket, '/v1/config', { document: signed })
  const start = async (): Promise<(string | undefined)[]> => {
    const { length } = logLines(lab, 'h2')
    await lab.startDaemon('h2')
    const events = () =>
      logLines(lab, 'h2')
        .slice(length)
        .map(({ event }) => event)
    const all = await eventually('the start of h2', events, (some) => some.includes('started'))
    return all.filter((event) => event === 'document' || event === 'started')
  }
  const { cluster } = await controlGet<ConfigJson>(lab.paths('h1').socket, '/v1/config')
  const large = documentOf(marked(1), undefined, { cluster, previous: ['x'.repeat(2_000_000)] })
  await apply(large)
  await untilConverged(lab, ['h1', 'h2'])
  expect(await metric(lab, 'h2', 'dpr_document_version')).toBe(1)

  await lab.terminateDaemon('h2')
  await apply(documentOf(marked(2), large, { cluster }))
  expect(await start()).toEqual(['document', 'started'])

  await lab.terminateDaemon('h1')
  await lab.terminateDaemon('h2')
  expect(await start()).toEqual(['started'])
  expect((await lab.status('h2')).serviceSettings).toMatchObject([{ service: 'web', denyEntries: 2 }])
  expect(await sh(lab, 'h2', 'dpr status')).toMatch(/services from +shared document, version 2/u)

  await lab.terminateDaemon('h2')
  for (const file of ['document.json', 'document-copy.json']) truncateSync(join(lab.paths('h2').state, file), 100)
  await start()
  const { serviceSettings, conditions } = await lab.status('h2')
  expect(serviceSettings).toMatchObject([{ service: 'tcp/80', denyEntries: 2 }])
  expect(conditions.map(({ code }) => code)).toContain('document-damaged')
})

it('a TUN restart keeps the connections of a service that only the document has', { tags: 'long' }, async () => {
  const hosts = ['h1', 'h2']
  const config = { ...TRUST, exits: { restartLeaseMs: 120_000 } }
  const overrides = { h1: config, h2: config }
  const lab = await bareLab({ segments: 1, hostsPerSegment: 2, policy: 'ring', datapath: 'tun', overrides })
  for (const host of hosts) await lab.startDaemon(host, SUPERVISED)
  await untilConverged(lab, hosts)
  const { socket, config: file } = lab.paths('h1')
  const { fileServices, cluster } = await controlGet<ConfigJson>(socket, '/v1/config')
  await controlPost(socket, '/v1/config', { document: documentOf(fileServices, undefined, { cluster }).signed })
  await untilConverged(lab, hosts)
  writeConfig(lab, 'h1', file, { services: [{ protocol: 'udp', port: 9 }] })
  const kept = await keepConnections(lab, hosts, 4)
  await lab.restartDaemon('h1', SUPERVISED)
  await untilConverged(lab, hosts)
  expect(logLines(lab, 'h1').find(({ event }) => event === 'packets')?.['flows']).toBeGreaterThan(4)
  // This fails if a connection is lost.
  await kept.sentAgain()
})
