/** Which check a service gets, and that an implied check or a default is never shared. */
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { parseServicesFile } from '../../../../node/base/config/services-file.ts'
import { resolveServices, shareableServices } from '../../../../node/base/config/shared-services.ts'
import { checkedServices } from '../../../../node/features/health/checks/checked-services.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { hashesOf } from '../../../../node/state/services/advertised.ts'
import { serviceTableOf } from '../../../../node/state/services/table.ts'
import { refusals, withLine } from './config-fixtures.ts'

const configOf = (services: string) => parseConfig(withLine(`services: [${services}]`), 'c.yaml', {}, {})

/** @returns the type, port and timeout of each check that the node runs */
function checksOf(services: string): string[] {
  const config = configOf(services)
  return checkedServices(linuxFiles, config, serviceTableOf(config)).flatMap(({ port, check }) =>
    check ? `${check.implied ? 'implied ' : ''}${check.type} ${check.port ?? port} ${check.timeoutMs}` : [],
  )
}

test.each<[keys: string, check?: string]>([
  ['tcp, port: 443', 'implied web 443 2000'],
  ['tcp, port: 3306', 'implied tcp 3306 1000'],
  ['tcp, port: 53', 'implied dns 53 1000'],
  ['udp, port: 53', 'implied dns 53 1000'],
  ['udp, port: 443'],
  ['tcp, ports: [21, 30000-30100]', 'implied tcp 21 1000'],
  ['tcp, ports: [80-90]'],
  ['tcp, port: 80, targetPort: 3000', 'implied tcp 3000 1000'],
  ['tcp, port: 81, targetPort: 8080', 'implied web 8080 2000'],
  ['tcp, port: 80, nodes: [h2]'],
  ['tcp, port: 80, check: none'],
  ['tcp, ports: [80-90], check: OFF'],
  ['udp, port: 53, check: false'],
  ['tcp, port: 80, check: { type: none }'],
  ['tcp, port: 80, check: { host: www.example.org }', 'web 80 2000'],
  ['tcp, port: 25, check: { port: 8080, path: /healthz }', 'web 8080 2000'],
  ['udp, port: 9000, check: { send: ping }', 'udp 9000 1000'],
  ['tcp, port: 80, check: { type: web, learn: false, reuse: false, timeoutMs: 1000 }', 'web 80 1000'],
])('the check of %s is %s', (keys, check) => {
  expect(checksOf(`{ protocol: ${keys} }`)).toEqual(check === undefined ? [] : [check])
})
test.each([
  ['check: ', /check has no nested keys; .*write check: none/u],
  ['check: true', /use a mapping .*, or none/u],
  ['check: { path: /healthz }', /type tcp does not use this key; remove it, or use type web/u],
  ['failClosed: true', /has no check; add a check/u],
  ['mode: single-primary, check: none', /has no check; add a check/u],
])('rejects %s', (keys, error) => {
  expect(refusals(withLine(`services: [{ protocol: tcp, port: 25, ${keys} }]`))).toEqual([expect.stringMatching(error)])
})

test.each<[written: string, shared: unknown]>([
  ['', undefined],
  [', check: off', 'none'],
  [', check: { host: a.example }', { type: 'web', host: 'a.example' }],
  [', check: { type: web, learn: true, timeoutMs: 2000 }', { type: 'web', timeoutMs: 2_000 }],
  [', check: { type: web, timeoutMs: 1000 }', { type: 'web', timeoutMs: 1_000 }],
  [', check: { type: tcp, halfOpen: true, timeoutMs: 1000 }', { type: 'tcp' }],
])('port 80%s is shared as %j, and has the same hash', (written, check) => {
  const service = `{ protocol: tcp, port: 80${written} }`
  const config = configOf(service)
  const shared = shareableServices(config)
  expect(shared).toEqual([{ protocol: 'tcp', port: 80, check }])
  expect(parseServicesFile(`services: [${service}]`, 's.yaml')).toEqual(shared)
  expect(shareableServices(resolveServices(shared, config))).toEqual(shared)
  const [own, plain] = [config, configOf('{ protocol: tcp, port: 80 }')].map((one) => serviceTableOf(one).all[0]!)
  expect(hashesOf(own!)).toEqual(hashesOf(plain!))
})
