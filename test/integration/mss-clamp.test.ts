/** In node-IP mode, the eBPF datapath clamps the MSS of redirected connections without an nftables rule. */
import { once } from 'node:events'
import { expect, it } from 'vitest'
import { aliasAddressOf } from '../../system/ip/alias-address.ts'
import { bareLab } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { untilBackends } from './backends.ts'
import { sh, SUPERVISED, untilConverged } from './hosts.ts'

const HOSTS = ['h1', 'h2']
/** The outer IPv4 and UDP headers. */
const TUNNEL_BYTES = 28
/** Answers with its address and its MSS. */
const SERVER = `import select, socket as s, sys
listeners = [s.create_server((a, 80), family=s.AF_INET6 if ':' in a else s.AF_INET) for a in sys.argv[1:]]
print(flush=True)
while True:
    with select.select(listeners, [], [])[0][0].accept()[0] as c:
        try: c.send(f'{c.getsockname()[0]} {c.getsockopt(6, s.TCP_MAXSEG)}'.encode())
        except OSError: pass`
/** Prints each answer, and the client's MSS. */
const CLIENT = `import socket as s, sys
for _ in range(12):
    with s.create_connection((sys.argv[1], 80)) as c: print(c.recv(99).decode(), c.getsockopt(6, s.TCP_MAXSEG))`

it('clamps untranslated connections both ways, also after a repair and a crash', async () => {
  const settings = { services: [{ protocol: 'tcp', port: 80 }], exits: { restartLeaseMs: 300_000 } }
  const shape = { network: 'provider', family: 'both', segments: 1, hostsPerSegment: 2, encryption: 'none' } as const
  const overrides = { h1: settings, h2: settings }
  const lab = await bareLab({ ...shape, datapath: 'bpf', policy: 'ring', servers: false, overrides })
  const ipsOf = (host: string) => [lab.host(host).address, ...lab.host(host).published6]
  // h2 listens only on alias addresses, so its redirected connections are not translated.
  const listeners = { h1: ipsOf('h1'), h2: HOSTS.flatMap(ipsOf).map(aliasAddressOf) }
  await sh(lab, 'client', 'sysctl -qw net.ipv4.tcp_timestamps=0')
  for (const [host, addresses] of Object.entries(listeners)) {
    await sh(lab, host, 'sysctl -qw net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1')
    await once(lab.spawn(host, ['python3', '-c', SERVER, ...addresses]).stdout!, 'data')
    await lab.startDaemon(host, SUPERVISED)
  }

  async function expectClamped(): Promise<void> {
    await untilConverged(lab, HOSTS)
    expect(await sh(lab, 'h2', 'nft list ruleset')).not.toContain('maxseg')
    for (const [i, address] of ipsOf('h1').entries()) {
      await untilBackends(lab, { address }, HOSTS)
      const { stdout, stderr } = await lab.exec('client', ['python3', '-c', CLIENT, address])
      const mss = 1_460 - 20 * i
      expect(stderr).toBe('')
      expect(new Set(stdout.trim().split('\n'))).toEqual(
        new Set([`${address} ${mss} ${mss}`, `${aliasAddressOf(address)} ${mss - TUNNEL_BYTES} ${mss - TUNNEL_BYTES}`]),
      )
    }
  }

  await expectClamped()
  await sh(lab, 'h2', 'tc qdisc del dev eth0 clsact')
  await untilPasses(() => sh(lab, 'h2', 'tc filter show dev eth0 egress | grep "ipv6.*dpr_egress"'))
  await expectClamped()
  await lab.killDaemon('h2')
  await lab.startDaemon('h2', SUPERVISED)
  await expectClamped()
})
