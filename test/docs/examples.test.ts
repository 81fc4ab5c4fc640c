/**
 * Checks that the example configurations are valid for every node in the inventory, and that the commands they use
 * exist.
 */
import { expect, test } from 'vitest'
import { parse } from 'yaml'
import { COMMANDS } from '../../cli/commands.ts'
import { parseConfig } from '../../node/base/config/config.ts'
import { configOf, hosts, nodeIpHosts, seeds, textOf } from './example-files.ts'
import { Page } from './page.ts'

const ID = '12D3KooWHhZf133APDaXsjUW9zzcYizPNFj3CyboQfYKfqu95eW1'

test.each(['patroni', 'redis'])('%s: the configuration is valid', (name) => {
  expect(parseConfig(textOf(`${name}/config.yaml`), 'config.yaml').services[0]).toMatchObject({
    mode: 'single-primary',
  })
})

test.each(Object.keys(hosts))('ansible: the configuration for %s is valid', (name) => {
  const config = parseConfig(configOf(name), 'config.yaml.j2')
  expect(config).toMatchObject({ name, nodeAddress: hosts[name]!.ansible_host, published: hosts[name]!.published })
  expect(config.gossip).toMatchObject({ seeds, otherClusterKeyFiles: [] })
  expect(config.gossip.allow).toBeUndefined()
  expect(config.operatorKeys).toHaveLength(1)
  expect(parseConfig(configOf(name, [ID]), 'config.yaml.j2').gossip.allow).toEqual([ID])
})

test.each(Object.keys(nodeIpHosts))('ansible: the node-IP configuration for %s is valid', (name) => {
  const config = parseConfig(configOf(name, undefined, nodeIpHosts), 'config.yaml.j2')
  expect(config).toMatchObject({
    nodeAddress: nodeIpHosts[name]!.ansible_host,
    publishNodeAddress: true,
    published: [],
  })
})

test('ansible: all commands used by the playbooks exist', () => {
  const playbooks = ['site', 'deploy', 'expel', 'list', 'configure', 'configuration'].map((name) =>
    textOf(`ansible/${name}.yaml`),
  )
  const named = [...playbooks.join('\n').matchAll(/\bdpr ((?:[a-z]+ ?)+)/gu)].map(([, words]) => words!.trim())
  expect(named.length).toBeGreaterThan(3)
  expect(named.filter((words) => !(words.replaceAll(' ', ':') in COMMANDS) && words !== 'version')).toEqual([])
})

test('podman: the configured service matches the published container port', () => {
  const { services } = parseConfig(textOf('podman/config.yaml'), 'config.yaml')
  const [, port] = /^PublishPort=(\d+):/mu.exec(textOf('podman/web.container'))!
  expect(services.map((service) => service.port)).toEqual([Number(port)])
})

test('patroni: the example has the services of the job page', () => {
  expect(parse(textOf('patroni/config.yaml'))).toMatchObject(parse(new Page('primary.md').blocks('yaml')[0]!) as object)
})
