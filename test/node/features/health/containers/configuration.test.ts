import { expect, test } from 'vitest'
import { sharedSettings } from '../../../../../node/features/members/join/shared-settings.ts'
import { parseConfig } from '../../../../../node/base/config/config.ts'
import { checkContainers } from '../../../../../node/interfaces/doctor/containers.ts'
import { hashesOf } from '../../../../../node/state/services/advertised.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { scriptedEngine } from '../../../host/containers/scripted-engine.ts'

function configOf(containers: unknown, socket = '/srv/engine.sock') {
  const node = { name: 'h1', nodeAddress: '10.1.0.1', clusterKeyFile: '/key', publishedRanges: ['10.1.0.96/28'] }
  const services = [{ protocol: 'tcp', port: 80, containers }]
  return parseConfig(JSON.stringify({ ...node, services, docker: { socket } }), 'config.yaml')
}

test.each([['web'], ['app='], ['label=app=web'], ['app=\n'], [[]], [[1]], [{ app: 'web' }], [['app=a', 'app=b']]])(
  'refuses containers: %j',
  (containers) => {
    const problems = [
      { message: expect.stringContaining('containers'), remedy: expect.stringMatching(/KEY=VALUE|key once/u) },
    ]
    expect(() => configOf(containers)).toThrow(expect.objectContaining({ problems }))
  },
)

test('peers see the same service with and without containers', () => {
  const [plain, labelled] = [undefined, 'app=web'].map((one) => hashesOf(serviceTableOf(configOf(one)).all[0]!))
  expect(labelled).toEqual(plain)
})

test('a token has the labels, but not the socket', () => {
  const shared = sharedSettings(configOf(['app=web']))
  expect(shared).toMatchObject({ settings: { services: [{ containers: ['app=web'] }] }, omitted: ['docker.socket'] })
  expect(shared.settings).not.toHaveProperty('docker')
})

test.each([
  ['app=web', '', 'ok', 'tcp/80: container a is running'],
  [['app=web', 'site=shop'], '', 'warning', 'no container matches app=web and site=shop'],
  ['app=web', '.missing', 'warning', 'the socket does not exist'],
])('doctor examines %j at engine.sock%s', async (containers, suffix, status, text) => {
  const { socket } = await scriptedEngine()
  const [result] = await checkContainers(configOf(containers, socket + suffix))
  expect([result!.status, result!.found]).toEqual([status, expect.stringContaining(text)])
})
