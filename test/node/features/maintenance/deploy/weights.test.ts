/** Run-time weights: validation, storage and warnings. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import type { Member } from '../../../../../gossip/types.ts'
import { linuxFiles } from '../../../../../node/host/linux/files.ts'
import { actionRoutes, type RouteActions } from '../../../../../node/interfaces/api/routes.ts'
import { Weights } from '../../../../../node/features/maintenance/deploy/weights.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'
import { scratchDirectory } from '../../../../scratch.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { configWith, memberWith } from '../../../state/services/fixtures.ts'

const config = configWith(
  '{ name: web, protocol: tcp, port: 80 }, { name: mail, protocol: tcp, port: 25, nodes: [h2] }',
)
const services = serviceTableOf(config).all
const peer = (web?: number) => memberWith('h2', services, web === undefined ? {} : { shares: { web } })

function start(peers: Member[] = [peer()], stateDirectory = scratchDirectory('weights')) {
  const node = { shares: {} as Record<string, number> }
  const weights = new Weights({
    files: linuxFiles,
    stateDirectory,
    log: { info: () => undefined, warn: () => undefined },
    warnings: new Warnings(),
    eventLog: { record: () => undefined },
    record: { setShares: (shares) => void (node.shares = Object.fromEntries(shares)) },
    control: {
      latest: () =>
        clusterStateOf({ members: [memberWith('h1', services, node), ...peers], services: config.services }),
    },
  })
  const { post } = actionRoutes({ weights } as Partial<RouteActions> as RouteActions)['/v1/weights']!
  return { node, stateDirectory, set: (service: string, percent: unknown) => Promise.try(post!, { service, percent }) }
}

test('a weight is advertised, listed, restored at the next start, and cleared', async () => {
  const { node, stateDirectory, set } = start()
  expect(await set('web', 12.5)).toEqual({
    weights: [{ service: 'web', node: 'h1', self: true, percent: 12.5 }],
    warnings: [],
  })
  expect(start([], stateDirectory).node.shares).toEqual({ web: 0.125 })
  expect(await set('web', null)).toEqual({ weights: [], warnings: [] })
  expect([node.shares, start([], stateDirectory).node.shares]).toEqual([{}, {}])
})

test.each([0, 0.1, 0.3, 33.3, 57.3, 99.9, 100])('%d %% is kept exactly', async (percent) => {
  expect(await start().set('web', percent)).toMatchObject({ weights: [{ percent }] })
})

test.each([
  ['wbe', 5, { remedy: 'did you mean web?' }],
  ['mail', 5, { message: 'h1 does not run mail' }],
  ['web', 100.1, {}],
  ['web', -1, {}],
  ['web', 0.05, {}],
  ['web', '5', {}],
])('%s %j is refused', async (service, percent, error) => {
  const { node, set } = start()
  await expect(set(service, percent)).rejects.toThrow(expect.objectContaining({ code: 'E_USAGE', ...error }))
  expect(node.shares).toEqual({})
})

test('a weight that cannot be stored is not applied', async () => {
  const file = join(scratchDirectory('weights'), 'file')
  writeFileSync(file, '')
  const { node, set } = start([], join(file, 'state'))
  await expect(set('web', 5)).rejects.toThrow(expect.objectContaining({ code: 'E_FILE_UNWRITABLE' }))
  expect(node.shares).toEqual({})
})

test.each([
  ['add up to 120%, so they are scaled', [peer(0.7)]],
  ['add up to 60%, but these nodes get all connections', [peer(0.1)]],
])('warns: %s', async (text, peers) => {
  expect(await start(peers).set('web', 50)).toMatchObject({ warnings: [expect.stringContaining(text)] })
})
