/** The probe that finds a firewall's default. If it misses an accepting firewall, a fallback bypasses a client's ban. */
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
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

/**
 * The kernel activates IPv6 addresses in a work queue, which can lag on a busy host. With this `ip`, an address becomes
 * active only after a later command.
 */
function delayAddresses(activation = `${IP} -batch $0.held`): void {
  const script = `if [ "$1" = -batch ]; then sed -e "/^address add .*:/{w $0.held" -e 'd}' | ${IP} "$@"
    else ${IP} "$@"; ${activation}; : >$0.held; fi`
  writeFileSync(join(directory, 'ip'), `#!/bin/sh\n${script}`, { mode: 0o755 })
  vi.stubEnv('PATH', `${directory}:${process.env['PATH']}`)
  onTestFinished(() => void vi.unstubAllEnvs())
}

describe.for(['192.0.2.66', '2001:db8::66'])('client %s', (client) => {
  it.for([
    ['policy accept', true],
    ['policy accept; fib daddr . iif type != local drop', true],
    ['policy drop', false],
  ] as const)('finds the default of a chain with %s', async ([rules, isReached]) => {
    const chain = `type filter hook input priority 0; ${rules}; iifname lo drop;`
    execFileSync('nft', [`flush ruleset; table inet host { chain input { ${chain} }; }`])
    delayAddresses()
    expect(await prober.probeUnnamed(SERVICE, ipBytes(client))).toMatchObject({ isReached })
  })
})

it('gives no verdict if the address never becomes active', async () => {
  delayAddresses('true')
  await expect(prober.probeUnnamed(SERVICE, ipBytes('2001:db8::66'))).rejects.toThrow('is not active')
})
