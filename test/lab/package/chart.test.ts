/** Renders the packed chart with Helm, and checks the resources and the refusals of invalid values. */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { beforeAll, describe, expect, test } from 'vitest'
import { parseAllDocuments } from 'yaml'
import { MANIFEST_NAMESPACE, packChart, writeManifest } from '../../../lab/package/chart.ts'
import { findHelm, HELM_MISSING } from '../../../lab/package/helm.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import type { Config } from '../../../node/base/config/keys.ts'
import { block } from '../../../node/base/config/values.ts'
import { temporaryDirectory } from '../../temporary.ts'

interface Resource {
  kind: string
  metadata: { name: string; namespace?: string; labels: object }
  data?: Record<string, string>
  spec?: { template: { metadata: { annotations: Record<string, string> }; spec: { containers: object[] } } }
}

const helm = findHelm()

describe.skipIf(helm === undefined)(`Helm chart (${HELM_MISSING})`, () => {
  const directory = temporaryDirectory('chart')
  let chart: string
  beforeAll(() => {
    chart = packChart(directory, { version: '1.2.3+202612201200.0a1b2c3d', date: new Date(0) })
  })

  const run = (...args: string[]) => spawnSync(helm!, args, { encoding: 'utf8' })
  const template = (settings: string[]) => run('template', 'dpr', chart, ...settings.flatMap((text) => ['--set', text]))
  const resourcesOf = (text: string) => parseAllDocuments(text).map((document) => document.toJS() as Resource)
  function render(...settings: string[]): Resource[] {
    const { status, stdout, stderr } = template(settings)
    expect(status, stderr).toBe(0)
    return resourcesOf(stdout)
  }
  function configOf(resources: Resource[]): Config {
    const text = resources.find(({ kind }) => kind === 'ConfigMap')!.data!['config.yaml']!
    return parseConfig(text, 'config.yaml', { DPR_NAME: 'n1', DPR_NODE_ADDRESS: '10.1.0.1' })
  }
  const podOf = (resources: Resource[]) => resources.find(({ kind }) => kind === 'DaemonSet')!.spec!.template

  test('omits encryption by default, so that an upgraded cluster switches only when WireGuard works', () => {
    expect(configOf(render()).encryption).toBeUndefined()
  })

  test('protects the daemon on an overloaded node, and sets no limit that could kill or throttle it', () => {
    const { spec } = podOf(render())
    expect(spec).toMatchObject({ priorityClassName: 'system-node-critical' })
    expect(spec.containers[0]).toHaveProperty('resources', { requests: { cpu: '250m', memory: '200Mi' } })
  })

  test('passes helm lint', () => {
    const { status, stdout } = run('lint', '--strict', chart)
    expect(status, stdout).toBe(0)
  })

  test.each([
    [
      'no values: node-IP mode',
      [],
      { publishNodeAddress: true, publishedRanges: [], kubernetes: { resourceName: 'dpr' } },
    ],
    ['no encryption', ['encryption=none'], { encryption: 'none' }],
    ['one block', ['pool=10.1.0.96/28'], { publishedRanges: ['10.1.0.96/28'] }],
    [
      'a string of blocks',
      [String.raw`pool=10.1.0.96/28\, 2001:db8::100/120`],
      { publishedRanges: ['10.1.0.96/28', '2001:db8::100/120'] },
    ],
    ['a range', ['pool=10.1.0.100-10.1.0.104'], { publishedRanges: ['10.1.0.100/30', '10.1.0.104/32'] }],
    [
      'only named pools',
      ['pools[0].name=a,pools[0].addresses={2001:db8::2-2001:db8::3},pools[0].autoAssign=false'],
      { publishedRanges: ['2001:db8::2/127'], kubernetes: { pools: [{ name: 'a', autoAssign: false }] } },
    ],
    ['the retired probeAddresses', ['probeAddresses=false'], {}],
    ['a list of blocks', ['pool={10.1.0.96/28,10.2.0.7/32}'], { publishedRanges: ['10.1.0.96/28', '10.2.0.7/32'] }],
    [
      'the keys of the kubernetes section',
      ['loadBalancerClass=example.org/lb,includeUnclassed=true,includeExcludedNodes=true,reservedPorts={2222}'],
      {
        kubernetes: {
          loadBalancerClass: 'example.org/lb',
          includeUnclassed: true,
          includeExcludedNodes: true,
          reservedPorts: [2_222],
        },
      },
    ],
    ['external IPs', ['nodeAddressType=ExternalIP'], { kubernetes: { nodeAddressType: 'ExternalIP' } }],
    [
      'encryption and metrics',
      ['encryption=all,metrics.enabled=true'],
      { encryption: 'all', metrics: { listen: '0.0.0.0:9600' } },
    ],
    ['metrics on IPv6', ['metrics.enabled=true,metrics.address=::'], { metrics: { listen: '[::]:9600' } }],
    [
      'config is merged, including zero and false',
      ['includeUnclassed=true,config.kubernetes.includeUnclassed=false,config.exits.drainTimeoutMs=0'],
      { exits: { drainTimeoutMs: 0, restartLeaseMs: 120_000 }, kubernetes: { includeUnclassed: false } },
    ],
  ])('the daemon accepts the configuration: %s', (_, settings, expected) => {
    expect(configOf(render(...settings))).toMatchObject(expected)
  })

  test.each([
    ['pools=10.1.0.96/28', 'pools'],
    ['pools[0].name=a,pools[0].addresses={10.1.0.96/28},pools[0].namespace=shop', 'namespace'],
    [
      'pools[0].name=a,pools[0].addresses={10.1.0.96/28},pools[1].name=a,pools[1].addresses={10.2.0.0/28}',
      'used twice',
    ],
    [
      'pools[0].name=a,pools[0].addresses={10.1.0.96/28},pools[1].name=b,pools[1].addresses={10.1.0.111-10.1.0.120}',
      'overlaps the pool "a"',
    ],
    ['image.tags=1', 'tags'],
    ['resources.limit.cpu=1', 'limit'],
    ['encryption=yes', 'encryption'],
    ['nodeAddressType=Hostname', 'nodeAddressType'],
    ['probePort=65536', 'probePort'],
    ['metrics.enabled=true,metrics.port=7601', 'metrics.port and probePort are both 7601'],
    ['reservedPorts={ssh}', 'reservedPorts'],
    ['loadBalancerClass=my class', 'loadBalancerClass'],
    ['metrics.address=everywhere', 'address'],
    ['pool=10.1.0.100-10.1.0.99', 'pool: "10.1.0.100-10.1.0.99" is not an ascending range'],
    ['pool=10.1.0.100-110', 'is not an ascending range'],
    ['pool=10.1.0.100-2001:db8::1', 'is not an ascending range'],
    ['pool={10.1.0.96/28,10.1.0.100/28}', 'pool: "10.1.0.100/28" has host bits set'],
  ])('refuses %s', (setting, message) => {
    const { status, stderr } = template([setting])
    expect(status).toBe(1)
    expect(stderr).toContain(message)
  })

  test.each([
    '10.0.0.0/8',
    '10.128.0.0/9',
    '10.64.0.0/9',
    '10.1.0.96',
    '10.1.0.256/32',
    '10.01.0.0/16',
    '10.1.0.0/33',
    '0.0.0.0/0',
    '2001:DB8::/32',
    '2001:db8::/28',
    '2001:db8::1:0/112',
    '2001:db8::1:0/111',
    '2001:db8:0:0:0:0:0:10/124',
    '2001:db8::1/128',
    '2001:db8::/129',
    '2001:db8:1/64',
    '2001::1::/64',
    'fd00::/8',
  ])('agrees with the daemon on the pool %s', (pool) => {
    expect(template([`pool=${pool}`]).status === 0).toBe(block.safeParse(pool).success)
  })

  test.each([
    ['reservedPorts={2222}', true],
    ['pool=10.1.0.96/28', false],
  ])('with %s, an admission policy protects the reserved ports: %s', (setting, isProtected) => {
    const api = 'admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy'
    const { status, stdout } = run('template', 'dpr', chart, '--api-versions', api, '--set', setting)
    expect([status, stdout.includes('p.port in [2222,7600]')]).toEqual([0, isProtected])
  })

  test('a changed probe port reaches the probes and replaces the pods', () => {
    const [before, after] = [podOf(render()), podOf(render('config.kubernetes.probePort=7777'))]
    const probe = { httpGet: { host: '127.0.0.1', port: 7_777 } }
    expect(after.spec.containers).toMatchObject([{ startupProbe: probe, livenessProbe: probe, readinessProbe: probe }])
    expect(after.metadata.annotations['checksum/config']).not.toBe(before.metadata.annotations['checksum/config'])
  })

  test('the manifest creates a privileged namespace first, and keeps all other resources in it', () => {
    const [namespace, ...resources] = resourcesOf(readFileSync(writeManifest(chart), 'utf8'))
    const labels = { 'pod-security.kubernetes.io/enforce': 'privileged' }
    expect(namespace).toMatchObject({ kind: 'Namespace', metadata: { name: MANIFEST_NAMESPACE, labels } })
    for (const { kind, metadata } of resources) {
      expect([metadata.name, metadata.namespace], kind).toEqual([
        'dpr',
        /^(?:Cluster|Validating)/u.test(kind) ? undefined : MANIFEST_NAMESPACE,
      ])
    }
    expect(resources.map(({ kind }) => kind)).toContain('ValidatingAdmissionPolicyBinding')
    expect(configOf(resources).publishNodeAddress).toBe(true)
    expect(podOf(resources).spec.containers).toMatchObject([{ image: 'localhost/dpr:1.2.3_202612201200.0a1b2c3d' }])
  })
})
