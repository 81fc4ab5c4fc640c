/** The probe that finds a firewall's default. If it misses an accepting firewall, a fallback bypasses a client's ban. */
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, it, vi } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { DeliveryProber } from '../../../datapath/delivery/prober.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { ipBytes } from '../../../system/ip/ip-text.ts'
import { temporaryDirectory } from '../../temporary.ts'

const SERVICE = { protocol: 'tcp', port: 80 } as const
const LOOPBACK = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: '127.0.0.1' }
const IP = execFileSync('sh', ['-c', 'command -v ip'], { encoding: 'utf8' }).trim()
const directory = temporaryDirectory('prober')

let prober: DeliveryProber

beforeAll(() => {
  enterOwnNetworkNamespace()
  execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
  execFileSync(IP, ['-batch', '-'], { input: 'link set lo up\nroute add default dev lo\nroute add ::/0 dev lo' })
  const delivery = new Delivery([LOOPBACK.ifindex], 0)
  delivery.slots.assign([SERVICE])
  delivery.attach({ device: 'dpr0', interfaces: [LOOPBACK], vips: [], clamps: [] })
  prober = new DeliveryProber(delivery)
  return () => delivery.close()
})

// The kernel activates new IPv6 addresses in a work queue, which can lag on a busy host. Here, it never gets to them.
beforeAll(() => {
  writeFileSync(join(directory, 'ip'), `#!/bin/sh\nsed '/^address add .*:/d' | ${IP} "$@"`, { mode: 0o755 })
  vi.stubEnv('PATH', `${directory}:${process.env['PATH']}`)
  return () => vi.unstubAllEnvs()
})

describe.for(['192.0.2.66', '2001:db8::66'])('client %s', (client) => {
  it.for([
    ['accept', true],
    ['drop', false],
  ] as const)('finds the policy %s', async ([policy, isReached]) => {
    const chain = `type filter hook input priority 0; policy ${policy}; iifname lo drop;`
    execFileSync('nft', [`flush ruleset; table inet host { chain input { ${chain} }; }`])
    expect(await prober.probeUnnamed(SERVICE, ipBytes(client))).toMatchObject({ isReached })
  })
})
