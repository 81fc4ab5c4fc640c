/** Valid configuration files: defaults, all keys, reloadable keys, and loading from disk. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, test } from 'vitest'
import { loadConfig, parseConfig } from '../../../../node/base/config/config.ts'
import { KEYS } from '../../../../node/base/config/keys.ts'
import { WORKERS_MAX } from '../../../../node/base/config/values.ts'
import { WORKERS_MAX as DATAPATH_WORKERS_MAX } from '../../../../datapath/kernel/queue.ts'
import { temporaryDirectory } from '../../../temporary.ts'
import { defaultWireguardDevice } from '../../../../node/base/config/wireguard-device.ts'
import { FULL, MINIMAL, withLine } from './config-fixtures.ts'

describe('a valid file', () => {
  test('with only the required keys gets the defaults', () => {
    expect(parseConfig(MINIMAL, 'c.yaml')).toEqual({
      name: 'h1',
      nodeAddress: '10.1.0.1',
      clusterKeyFile: '/etc/dpr/cluster.key',
      gossip: { port: 7_600, seeds: [], preset: 'lan', otherClusterKeyFiles: [] },
      publishedRanges: ['10.1.0.96/28'],
      published: [],
      anycast: [],
      services: [{ protocol: 'tcp', port: 80 }],
      attachments: [],
      policy: {
        name: 'above-average',
        tolerance: 0.05,
        z: 1,
        minLoad: 0.05,
        slowStartMs: 10_000,
      },
      capacity: 1,
      load: { source: 'requests', intervalMs: 500 },
      datapath: {
        engine: 'auto',
        hook: 'tc',
        device: 'dpr0',
        bypass: true,
        workers: 1,
      },
      addressing: 'auto',
      wireguard: { device: defaultWireguardDevice(), port: 51_820 },
      stateDirectory: '/var/lib/dpr',
      runtimeDirectory: '/run/dpr',
      resetAfterMs: 5_000,
      localClients: true,
      hooks: { failover: 'arp' },
      exits: { restartLeaseMs: 10_000, drainTimeoutMs: 30_000 },
      metrics: {},
      console: { auth: 'token', names: [], control: false },
      log: { level: 'info', format: 'json' },
    })
  })

  test("defaults a seed's port to the gossip port", () => {
    const seedsOf = (line: string, flags = {}) => parseConfig(withLine(line), 'c.yaml', {}, flags).gossip.seeds
    expect(seedsOf('gossip: { seeds: [10.1.0.2, "10.1.0.3:7700"] }')).toEqual(['10.1.0.2:7600', '10.1.0.3:7700'])
    expect(seedsOf('gossip: { port: 7601, seeds: [10.1.0.2] }')).toEqual(['10.1.0.2:7601'])
    expect(seedsOf('gossip: {}', { seeds: '10.1.0.2' })).toEqual(['10.1.0.2:7600'])
    expect(seedsOf('gossip: { seeds: ["2001:DB8:0::2", "[2001:db8::3]:7700"] }')).toEqual([
      '[2001:db8::2]:7600',
      '[2001:db8::3]:7700',
    ])
  })

  test('with every key set is loaded unchanged', () => {
    expect(parseConfig(FULL, 'c.yaml')).toMatchObject({
      gossip: {
        port: 7601,
        seeds: ['10.1.0.2:7600'],
        mdns: true,
        preset: 'wan',
        allow: ['12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX'],
        otherClusterKeyFiles: ['/etc/dpr/next.key'],
      },
      hooks: { announce: '/opt/announce' },
      exits: { restartLeaseMs: 20_000, drainTimeoutMs: 0 },
      metrics: { listen: '0.0.0.0:9600' },
      attachments: [{ interface: 'eth0', segment: 'lan-a' }, { interface: 'eth1' }],
      policy: { name: 'ring', tolerance: 0.1, z: 0, minLoad: 0, slowStartMs: 0 },
      capacity: 2.5,
      load: {
        source: 'flows',
        fullAt: 50,
        intervalMs: 500,
      },
      datapath: {
        engine: 'tun',
        device: 'dpr1',
        flowTableEntries: 4096,
        bypass: false,
        workers: 'auto',
      },
      addressing: 'ipip',
      log: { level: 'debug', format: 'pretty' },
    })
  })

  test('has IPv6 addresses normalized to RFC 5952', () => {
    const text = withLine('publishedRanges: ["10.1.0.96/28", "2001:DB8:0:1:0:0:0:0/64"]')
    const { published, publishedRanges } = parseConfig(`${text}\npublished: [10.1.0.101, 2001:DB8:0:1::0A]`, 'c.yaml')
    expect(publishedRanges).toEqual(['10.1.0.96/28', '2001:db8:0:1::/64'])
    expect(published).toEqual(['10.1.0.101', '2001:db8:0:1::a'])
  })

  test('is deeply frozen', () => {
    const config = parseConfig(FULL, 'c.yaml')
    expect(Object.isFrozen(config)).toBe(true)
    expect(Object.isFrozen(config.gossip.seeds)).toBe(true)
    expect(Object.isFrozen(config.services[0])).toBe(true)
  })

  test('may use YAML anchors', () => {
    const text = `${MINIMAL}stateDirectory: &dir /srv/dpr\nruntimeDirectory: *dir\n`
    expect(parseConfig(text, 'c.yaml').runtimeDirectory).toBe('/srv/dpr')
  })
})

test("the worker limit matches the datapath's limit", () => expect(WORKERS_MAX).toBe(DATAPATH_WORKERS_MAX))

test('only the expected keys are reloadable', () => {
  expect(KEYS.flatMap(({ path, reload }) => (reload === undefined ? [] : path.join('.')))).toEqual([
    'labels',
    'reachedAt',
    'privateAddress',
    'clusterKeyFile',
    'operatorKeys',
    'gossip.allow',
    'gossip.otherClusterKeyFiles',
    'published',
    'anycast',
    'services',
    'checks',
    'docker.socket',
    'policy.name',
    'policy.tolerance',
    'policy.z',
    'policy.minLoad',
    'policy.slowStartMs',
    'capacity',
    'load.source',
    'load.fullAt',
    'load.fullAtFlows',
    'load.refuseAboveMs',
    'load.url',
    'load.path',
    'load.key',
    'load.intervalMs',
    'localClients',
    'nopreempt',
    'hooks.announce',
    'hooks.release',
    'hooks.notifyMaster',
    'hooks.notifyBackup',
    'hooks.failover',
    'hooks.names',
    'names.provider',
    'names.records',
    'names.credentials',
    'names.keyFile',
    'names.ttlSeconds',
    'names.server',
    'names.zone',
    'names.zoneId',
    'names.endpoint',
    'exits.restartLeaseMs',
    'exits.drainTimeoutMs',
    'log.level',
  ])
})

describe('loadConfig', () => {
  const dir = temporaryDirectory('config')
  const file = join(dir, 'config.yaml')
  beforeAll(() => writeFileSync(file, MINIMAL))

  test('reads the given file, or else DPR_CONFIG', () => {
    expect(loadConfig({ file, env: { DPR_CONFIG: '/nowhere' }, flags: {} }).name).toBe('h1')
    expect(loadConfig({ env: { DPR_CONFIG: file }, flags: {} }).name).toBe('h1')
  })

  test('a missing file is E_CONFIG_MISSING, with a hint on creating one', () => {
    const missing = join(dir, 'nothing.yaml')
    expect(() => loadConfig({ file: missing, env: {}, flags: {} })).toThrow(
      expect.objectContaining({
        code: 'E_CONFIG_MISSING',
        message: `no configuration file at ${missing}`,
        remedy: expect.stringContaining('dpr init'),
      }),
    )
  })

  test('a directory is E_CONFIG_MISSING with the reason', () => {
    expect(() => loadConfig({ file: dir, env: {}, flags: {} })).toThrow(`${dir} is not a regular file`)
  })

  test('an oversized file is not parsed', () => {
    const large = join(dir, 'large.yaml')
    writeFileSync(large, Buffer.alloc(1_048_577, '#'))
    expect(() => loadConfig({ file: large, env: {}, flags: {} })).toThrow('is too large (1048577 bytes, limit 1048576)')
  })
})
