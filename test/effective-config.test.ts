/**
 * There is one DPR: a minimal file, the files of `dpr init`, the Helm chart and the examples have the same effective
 * configuration, except where this file states a reason. The files of earlier releases arrive at it too.
 */
import { execFileSync } from 'node:child_process'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { expect, test } from 'vitest'
import { parse } from 'yaml'
import { packChart } from '../lab/package/chart.ts'
import { findHelm, HELM_MISSING } from '../lab/package/helm.ts'
import { parseConfig } from '../node/base/config/config.ts'
import { encryptionOf } from '../node/base/config/encryption.ts'
import { checkOf, timeoutMsOf } from '../node/base/config/implied-check.ts'
import type { ConfigFile } from '../node/base/config/keys.ts'
import { isMapping } from '../node/base/config/spellings.ts'
import { defaultTunnels } from '../node/base/config/tunnels.ts'
import { serviceTableOf } from '../node/state/services/table.ts'
import { runDpr } from './cli/run-dpr.ts'
import { configOf, hosts, nodeIpHosts, textOf } from './docs/example-files.ts'
import { fileOf, RELEASES } from './releases/releases.ts'
import { scratchDirectory } from './scratch.ts'

const MINIMAL = `
name: web1
nodeAddress: 203.0.113.7
publishNodeAddress: true
gossip: { seeds: [203.0.113.8] }
services: [{ protocol: tcp, port: 443 }]
`

/** Facts about a host or its cluster, which no default can know. */
const FACTS =
  /^(?:name|nodeAddress(?:Ipv6)?|clusterKeyFile|operatorKeys|gossip\.seeds|services\.(?:name|protocol|ports?))$/u

/** The reason for each differing key. A section stands for all of its keys. */
type Reasons = Record<string, string>

const VIPS: Reasons = {
  publishNodeAddress: 'the operator has chosen VIPs',
  publishedRanges: 'the operator has chosen VIPs',
  published: 'the operator has chosen VIPs',
  encryption: "VIPs move within the operator's own network, where MAC rewriting needs no tunnel",
}
const FLOATING_IPS: Reasons = {
  publishNodeAddress: 'the operator has chosen floating IPs',
  floatingIps: 'the operator has chosen floating IPs',
}
const PRIMARY: Reasons = {
  'services.mode': 'only the primary accepts writes',
  'services.targetPort': "replication keeps using the server's own port",
  'services.check': 'only the database knows its role',
}
const KUBERNETES: Reasons = {
  kubernetes: 'the services come from the API server',
  'gossip.mdns': 'the Nodes are the seeds',
  tunnels: 'a network plugin may use IPIP itself',
  'load.source': 'kube-proxy may pick a pod on any node, and pod weights need a measure of saturation',
  'exits.restartLeaseMs': 'replacing a pod includes pulling its image',
  'exits.drainTimeoutMs': "a stop must end within the pod's grace period",
}

/** Lists every setting as `[key, value]`, with the defaults that depend on other keys. */
function effective(config: ConfigFile): Map<string, unknown> {
  const flatten = (value: unknown, key: string): [string, unknown][] =>
    isMapping(value)
      ? Object.entries(value).flatMap(([name, child]) => flatten(child, key === '' ? name : `${key}.${name}`))
      : [[key, value]]
  const { services: _services, ...settings } = config
  const tunnels = config.tunnels ?? defaultTunnels(config)
  return new Map(flatten({ ...settings, encryption: encryptionOf(config), tunnels }, ''))
}

/** Returns the keys of the services that differ from a service with only the same protocol and port. */
function serviceDifferences(config: ConfigFile): string[] {
  const timed = (check: ReturnType<typeof checkOf>) => check && { ...check, timeoutMs: timeoutMsOf(check) }
  return serviceTableOf(config).all.flatMap((service) => {
    const { check: _check, ...keys } = service
    const isImplied = isDeepStrictEqual(timed(checkOf(service)), timed(checkOf({ ...service, check: undefined })))
    return [...Object.keys(keys), ...(isImplied ? [] : ['check'])].map((key) => `services.${key}`)
  })
}

function expectDifferences(text: string, reasons: Reasons, env = {}): void {
  const config = parseConfig(text, 'config.yaml', env)
  const [own, minimal] = [effective(config), effective(parseConfig(MINIMAL, 'minimal'))]
  const keys = [...own.keys(), ...minimal.keys()].filter((key) => !isDeepStrictEqual(own.get(key), minimal.get(key)))
  const found = [...keys, ...serviceDifferences(config)]
    .filter((key) => !FACTS.test(key))
    .map((key) => Object.keys(reasons).find((section) => key.startsWith(`${section}.`)) ?? key)
  expect(new Set(found)).toEqual(new Set(Object.keys(reasons)))
}

test.each<[flags: string, reasons: Reasons]>([
  ['--services tcp/80,tcp/443,tcp/3306,udp/53', {}],
  ['--host www.example.org', { 'services.check': "the operator has given the site's name" }],
  ['--published 10.1.0.101', VIPS],
  ['--floating-ip 203.0.113.10 --provider hetzner', FLOATING_IPS],
])('dpr init %s', async (flags, reasons) => {
  const directory = scratchDirectory('effective')
  const words = ['init', '--no-probe', '--dir', directory, '--node-address', '10.1.0.1', ...flags.split(' ')]
  expect(await runDpr(words)).toMatchObject({ exitCode: 0 })
  expectDifferences(readFileSync(join(directory, 'config.yaml'), 'utf8'), reasons)
})

const helm = findHelm()
const { published: _published, ...POOL } = VIPS

test.skipIf(helm === undefined).each<[pool: string, reasons: Reasons]>([
  ['', KUBERNETES],
  ['10.1.0.96/28', { ...KUBERNETES, ...POOL }],
])(`the chart with the pool "%s" (${HELM_MISSING})`, (pool, reasons) => {
  const chart = packChart(scratchDirectory('effective'), { version: '1.2.3', date: new Date(0) })
  const words = ['template', 'dpr', chart, '--show-only', 'templates/configmap.yaml', '--set', `pool=${pool}`]
  const { data } = parse(execFileSync(helm!, words, { encoding: 'utf8' }))
  expectDifferences(data['config.yaml'], reasons, { DPR_NAME: 'n1', DPR_NODE_ADDRESS: '10.1.0.1' })
})

const EXAMPLES: Record<string, Reasons> = {
  'docker/services.yaml': {
    'services.containers': 'Docker knows first that a container is unhealthy',
    'services.check': "Traefik routes by the site's name",
  },
  'hetzner-dedicated/config.yaml': FLOATING_IPS,
  'patroni/config.yaml': {
    ...VIPS,
    ...PRIMARY,
    'services.failClosed': 'reads must not reach the primary',
    'services.onMarkedDown': 'readers must leave a promoted replica',
    'services.policy': 'the replicas take turns',
  },
  'podman/config.yaml': VIPS,
  'redis/config.yaml': PRIMARY,
}

test.each(globSync('*/{config,services}.yaml', { cwd: join(import.meta.dirname, '../examples') }))(
  'examples/%s',
  (name) => {
    const others = name.endsWith('services.yaml') ? MINIMAL.replace(/^services: .*$/mu, '') : ''
    expectDifferences(others + textOf(name), EXAMPLES[name] ?? {})
  },
)

test('examples/ansible', () => {
  expectDifferences(configOf(Object.keys(hosts)[0]!), VIPS)
  expectDifferences(configOf(Object.keys(nodeIpHosts)[0]!, undefined, nodeIpHosts), {})
})

const MODES: Record<string, Reasons> = {
  'node-ip.yaml': {},
  'floating-vip.yaml': VIPS,
  'floating-ip.yaml': FLOATING_IPS,
}
const RELEASED_FILES = RELEASES.flatMap(({ release, stated }) =>
  globSync('*.yaml', { cwd: fileOf(release, '') }).map((name) => ({ release, name, stated })),
)

test.each(RELEASED_FILES)('dpr init of $release: $name', ({ release, name, stated }) => {
  const reasons = Object.fromEntries(stated.map((key) => [key, 'the file states it, and is never rewritten']))
  expectDifferences(readFileSync(fileOf(release, name), 'utf8'), { ...MODES[name], ...reasons })
})
