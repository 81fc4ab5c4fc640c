/** Doctor findings about floating IPs. */
import { chmodSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { startCloudApi } from '../../../../lab/cloud/api/start.ts'
import { floatingIpsSchema } from '../../../../node/base/config/floating-ip-keys.ts'
import { validateConfigFile } from '../../../../node/interfaces/doctor/config-file.ts'
import {
  checkFloatingIpProvider,
  evaluateFloatingIpHost,
  type FloatingIpFacts,
} from '../../../../node/interfaces/doctor/floating-ips.ts'
import { evaluateServers } from '../../../../node/interfaces/doctor/listeners.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { config, like, said } from './findings.ts'

const IP = '203.0.113.10'

describe('the host', () => {
  const on = (name: string, address: string) => ({ name, addresses: [{ address, prefixLength: 24 }] })
  const anchored = (anchor: string) => ({ settings: { addresses: [IP], anchors: { [IP]: anchor } } })
  const FIT: FloatingIpFacts = {
    ...anchored('10.19.0.5'),
    links: [on('eth0', '10.19.0.5'), on('eth1', '10.1.0.1')],
    attachments: [{ interface: 'eth0' }],
    routed: ['eth0'],
    hasBpf: true,
  }
  it.each<[string, Partial<FloatingIpFacts>]>([
    ['ok: eBPF and a tc egress hook are available on eth0', {}],
    ['problem: floating IPs need eBPF', { hasBpf: false }],
    ['problem: eth0 has an ingress qdisc', { attachments: [{ interface: 'eth0', hasIngressQdisc: true }] }],
    ['problem: eth1 has the default route', { routed: ['eth1', 'eth1'] }],
    ['warning: eth1 has the default route', { routed: ['eth1'], settings: { addresses: ['10.19.0.9'] } }],
    ['problem: the anchor 10.19.0.6 is not an address of this host', anchored('10.19.0.6')],
    ['problem: the anchor 10.1.0.1 is on eth1, which is not in attachments', anchored('10.1.0.1')],
  ])('%s', (text, facts) => {
    expect(said(evaluateFloatingIpHost({ ...FIT, ...facts }))).toEqual(like(text))
  })

  it.each([
    [IP, 'ok'],
    ['10.19.0.5', 'warning: the server for tcp/80 listens only on 10.19.0.5'],
  ])('a server that listens on %s: %s', (address, text) => {
    const floating = config(`floatingIps: { provider: hetzner, addresses: [${IP}] }`)
    const facts = { config: { ...floating, published: [], publishedRanges: [] }, tables: [], isTransparent: true }
    expect(said(evaluateServers({ ...facts, listeners: [{ protocol: 'tcp', address, port: 80 }] }))).toEqual(like(text))
  })
})

describe('the provider', () => {
  const host = { name: 'h1', addresses: ['198.51.100.1'], macs: ['02:00:00:00:00:01'] }

  async function cloud(provider: 'hetzner' | 'digitalocean') {
    const moves: string[] = []
    const api = await startCloudApi({
      provider,
      host: '127.0.0.1',
      servers: [1, 2].map((n) => ({ name: `h${n}`, addresses: [`198.51.100.${n}`], mac: `02:00:00:00:00:0${n}` })),
      addresses: [{ address: IP, server: 'h2' }],
      move: async (address) => void moves.push(address),
    })
    onTestFinished(() => api.close())
    const keyFile = join(scratchDirectory('doctor'), 'provider.key')
    writeFileSync(keyFile, api.keyFileText, { mode: 0o600 })
    const settings = floatingIpsSchema.parse({ ...api.settings, keyFile, addresses: [IP] })
    return { api, moves, settings, keyFile, examine: async () => said(await checkFloatingIpProvider(settings, host)) }
  }

  it.each([
    ['hetzner', 'have write access'],
    ['digitalocean', 'only reading was tested'],
  ] as const)('%s: reports what was tested, and moves nothing', async (provider, text) => {
    const { api, moves, examine } = await cloud(provider)
    const assignment = `ok: ${IP} is assigned to server ${api.idOf('h2')}; this host is server ${api.idOf('h1')}`
    expect(await examine()).toEqual(like(assignment, text))
    expect(moves).toEqual([])
  })

  it.each(['expired', 'rate-limited', 'foreign', 'outage'] as const)('the fault %s is a warning', async (fault) => {
    const { api, examine } = await cloud('hetzner')
    api.setFault(fault)
    expect(await examine()).toEqual(like('warning: '))
  })

  it('a key file that is missing or that others can read is a problem', async () => {
    const { keyFile, settings, examine } = await cloud('hetzner')
    chmodSync(keyFile, 0o644)
    expect(await examine()).toEqual([expect.stringMatching(/^problem: .*provider\.key/u)])
    const file = join(keyFile, '../config.yaml')
    const services = [{ protocol: 'tcp', port: 80 }]
    const own = { name: 'h1', nodeAddress: '10.1.0.1', clusterKeyFile: `${keyFile}.none` }
    writeFileSync(file, JSON.stringify({ ...own, services, floatingIps: settings }))
    expect(validateConfigFile(file, {}).valid).toBe(false)
    rmSync(keyFile)
    expect(await examine()).toEqual(like(`problem: ${keyFile} does not exist`))
    expect(validateConfigFile(file, {}).valid).toBe(true)
  })
})
