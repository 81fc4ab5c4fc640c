import { mkdtempSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pino } from 'pino'
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import { HostDefaults } from '../../../../node/features/configuration/host-defaults.ts'
import type { HostFacts } from '../../../../node/host/host.ts'
import { linuxFiles as files } from '../../../../node/host/linux/files.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const directory = temporaryDirectory('host-defaults')
const VIPS = { publishedRanges: ['10.1.0.96/28'] }
const NODE_IP = { publishedRanges: [], publishNodeAddress: true }
const CLEAR = { ...NODE_IP, encryption: 'none' }
const IN_CLOUD = { isInNatCloud: () => true }

/** Returns a function that starts the same node again, and gives its `tunnels` and `privateAddress`. */
function node(isUpgraded: boolean, changed: Partial<HostFacts> = {}) {
  const stateDirectory = mkdtempSync(join(directory, 'state-'))
  const serve = () => writeFileSync(join(stateDirectory, 'members.json'), '')
  if (isUpgraded) serve()
  const facts = {
    hasUdpTunnels: () => true,
    isInNatCloud: () => false,
    localClientsFallback: () => undefined,
    ...changed,
  }
  return async (keys: object): Promise<string> => {
    const services = [{ protocol: 'tcp', port: 80 }]
    const file = parseConfig(
      JSON.stringify({ name: 'h1', nodeAddress: '10.1.0.1', services, stateDirectory, ...keys }),
      'h1',
    )
    const defaults = new HostDefaults({ files, facts }, file)
    await defaults.save({ files, log: pino({ enabled: false }), warnings: new Warnings() })()
    serve()
    const { tunnels, privateAddress } = defaults.fill(file)
    return `${tunnels} ${privateAddress}`
  }
}

test.each([
  ['floating VIPs', VIPS, {}, 'ip auto'],
  ['floating VIPs behind NAT', { ...VIPS, reachedAt: '203.0.113.7' }, {}, 'udp auto'],
  ['node-IP mode, which may join a cluster in cleartext', NODE_IP, {}, 'ip auto'],
  ['unencrypted node-IP mode', CLEAR, {}, 'udp auto'],
  ['the same without eBPF', CLEAR, { hasUdpTunnels: () => false }, 'ip auto'],
  ['a cloud with NAT', CLEAR, IN_CLOUD, 'udp withhold'],
  ['both keys', { ...CLEAR, tunnels: 'ip', privateAddress: 'auto' }, IN_CLOUD, 'ip auto'],
])('a new node, also after a restart: %s', async (_name, keys, facts, expected) => {
  const start = node(false, facts)
  expect([await start(keys), await start(keys)]).toEqual([expected, expected])
})

test('an upgraded node keeps its tunnels and its DNS record until its file has set each key', async () => {
  const start = node(true, IN_CLOUD)
  expect([await start(CLEAR), await start(CLEAR)]).toEqual(['ip publish', 'ip publish'])
  await start({ ...CLEAR, tunnels: 'udp' })
  expect(await start(CLEAR)).toBe('udp publish')
  await start({ ...CLEAR, privateAddress: 'auto' })
  expect(await start(CLEAR)).toBe('udp withhold')
})
