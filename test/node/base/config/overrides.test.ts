/** Environment variables and flags that override the configuration file. */
import { describe, expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { FULL, MINIMAL, UNICAST, SEED, PORT, refusals, withLine } from './config-fixtures.ts'

describe('variables override the file, and flags override variables', () => {
  const env = {
    DPR_NAME: 'from-env',
    DPR_NODE_ADDRESS: '10.1.0.2',
    // The port comes out of a file with lines as on Windows.
    DPR_GOSSIP_PORT: '7700\r',
    DPR_SEEDS: '10.1.0.3:7600, 10.1.0.4:7600;',
    DPR_POLICY: 'hash',
    DPR_STATE_DIRECTORY: '/s',
    DPR_RUNTIME_DIRECTORY: '/r',
    DPR_WORKERS: '3',
    DPR_LOG_LEVEL: 'warn',
  }

  test('every variable sets its key', () => {
    expect(parseConfig(FULL, 'c.yaml', env)).toMatchObject({
      name: 'from-env',
      nodeAddress: '10.1.0.2',
      gossip: { port: 7700, seeds: ['10.1.0.3:7600', '10.1.0.4:7600'] },
      policy: { name: 'hash', tolerance: 0.1 },
      datapath: { bypass: false, workers: 3 },
      stateDirectory: '/s',
      runtimeDirectory: '/r',
      log: { level: 'warn', format: 'pretty' },
    })
  })

  test('a flag overrides a variable, and missing sections are created', () => {
    const config = parseConfig(MINIMAL, 'c.yaml', env, { name: 'from-flag', 'log-level': 'error' })
    expect(config).toMatchObject({
      name: 'from-flag',
      nodeAddress: '10.1.0.2',
      log: { level: 'error', format: 'json' },
    })
  })

  test('an empty variable counts as unset', () => {
    expect(parseConfig(FULL, 'c.yaml', { DPR_NAME: '', DPR_SEEDS: '' })).toMatchObject({
      name: 'h1',
      gossip: { seeds: ['10.1.0.2:7600'] },
    })
  })

  const ORIGINS: [name: string, env: Record<string, string>, flags: Record<string, string>, line: string][] = [
    ['a variable', { DPR_GOSSIP_PORT: 'x' }, {}, `from DPR_GOSSIP_PORT: gossip.port is "x"; ${PORT}`],
    ['a flag', {}, { 'gossip-port': '0' }, `from --gossip-port: gossip.port is 0; ${PORT}`],
    ['half a number', { DPR_GOSSIP_PORT: '80.5' }, {}, `from DPR_GOSSIP_PORT: gossip.port is 80.5; ${PORT}`],
    [
      'the flag, if both are given',
      { DPR_NODE_ADDRESS: 'a' },
      { 'node-address': 'b' },
      `from --node-address: nodeAddress is "b"; ${UNICAST}`,
    ],
    ['one item of a list', { DPR_SEEDS: '10.1.0.2:7600,h3:' }, {}, `from DPR_SEEDS: gossip.seeds[1] is "h3:"; ${SEED}`],
    [
      'an empty flag',
      {},
      { 'state-directory': '' },
      'from --state-directory: stateDirectory is ""; use an absolute path',
    ],
    ['services', {}, { services: 'tcp/80,tcp/x' }, `from --services: services[1].port is "x"; ${PORT}`],
    ...[
      ['80', 'write tcp/80'],
      ['http', 'write tcp/80'],
      ['80/tcp', 'write tcp/80'],
      ['tcp:80', 'write tcp/80'],
      ['tcp/https', 'write tcp/443'],
      ['http:8080', 'write tcp/8080'],
      ['53/udp', 'write udp/53'],
      ['tcp/80-90', 'write { protocol: tcp, ports: [80-90] } in the configuration file'],
    ].map(([services, remedy]): (typeof ORIGINS)[number] => [
      `${services} for a service`,
      {},
      { services: `tcp/22,${services}` },
      `from --services: "${services}" is not a valid service; ${remedy}`,
    ]),
    [
      'a service without port',
      {},
      { services: 'tcp' },
      `from --services: services[0].port is missing; set port, or ports for several ports or a range`,
    ],
  ]
  test.each(ORIGINS)('a message names the origin: %s', (_name, env, flags, line) => {
    expect(refusals(MINIMAL, env, flags)).toEqual([line])
  })

  test('a section that is not a mapping is reported once, at its location', () => {
    expect(refusals(withLine('gossip: 5'), { DPR_GOSSIP_PORT: '7600' })).toEqual([
      'c.yaml:5:9: gossip is invalid; use a mapping with the keys port, seeds, mdns, preset, allow, otherClusterKeyFiles',
    ])
  })
})
