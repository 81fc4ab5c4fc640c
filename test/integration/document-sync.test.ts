/** The shared document with real daemons: a transfer of many pages, the catch-up at start, and a start alone. */
import { afterAll, expect, it } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import type { SharedDocument } from '../../node/features/configuration/document.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { eventually } from '../patience.ts'
import { documentOf, marked, TRUST } from '../world/documents.ts'
import { logLines, metric, sh, untilConverged } from './hosts.ts'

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
  const large = documentOf(marked(1), undefined, { previous: ['x'.repeat(2_000_000)] })
  await apply(large)
  await untilConverged(lab, ['h1', 'h2'])
  expect(await metric(lab, 'h2', 'dpr_document_version')).toBe(1)

  await lab.terminateDaemon('h2')
  await apply(documentOf(marked(2), large))
  expect(await start()).toEqual(['document', 'started'])

  await lab.terminateDaemon('h1')
  await lab.terminateDaemon('h2')
  expect(await start()).toEqual(['started'])
  expect((await lab.status('h2')).serviceSettings).toMatchObject([{ service: 'web', denyEntries: 2 }])
  expect(await sh(lab, 'h2', 'dpr status')).toMatch(/services from +shared document, version 2/u)
})
