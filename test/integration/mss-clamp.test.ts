/**
 * In node-IP mode, the eBPF datapath clamps the MSS of redirected connections without an nftables rule, and lets other
 * traffic skip the later tc filters.
 */
import { once } from 'node:events'
import { expect, it, onTestFinished } from 'vitest'
import { Mapping } from '../../datapath/kernel/loader/bpf-maps.ts'
import { mapsOf } from '../../datapath/kernel/loader/program-info.ts'
import { EARLY_EXIT, EXIT_LINKS } from '../../datapath/kernel/state/layout.ts'
import type { Lab } from '../../lab/lab.ts'
import { close } from '../../system/linux/libc.ts'
import { aliasAddressOf } from '../../system/ip/alias-address.ts'
import { bareLab } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { untilBackends } from './backends.ts'
import { sh, SUPERVISED, untilConverged } from './hosts.ts'

const HOSTS = ['h1', 'h2']
/** A version that clamps with nftables. */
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

/** Adds a tc filter behind DPR's while traffic skips those. It must see gossip's TCP packets. */
async function expectLaterFiltersRun(lab: Lab): Promise<void> {
  const run = (command: string) => sh(lab, 'h2', command)
  const ifindex = Number.parseInt(await run('ip -o link show eth0'))
  const maps = mapsOf(Number(/ id (\d+)/u.exec(await run('tc filter show dev eth0 ingress pref 48100'))![1]))
  const exits = new Mapping(maps.find(({ name }) => name === 'exits')!.fd, EARLY_EXIT.bytes)
  onTestFinished(() => exits.close())
  for (const { fd } of maps) close(fd)
  const word = EARLY_EXIT.last / 4 + 2 * (ifindex % EXIT_LINKS)
  const untilSkips = (...expected: boolean[]) =>
    untilPasses(async () => expect([0, 1].map((i) => exits.words[word + i] === ifindex)).toEqual(expected))
  for (const hook of ['ingress', 'egress']) {
    const filter = `dev eth0 ${hook} protocol ip pref 50000`
    await untilSkips(true, true)
    await run(`tc filter add ${filter} u32 match ip protocol 6 0xff action mirred egress mirror dev lo`)
    await untilSkips(hook !== 'ingress', hook !== 'egress')
    await untilPasses(async () => expect(await run(`tc -s filter show ${filter}`)).toMatch(/Sent [1-9]/u))
    await run(`tc filter del ${filter}`)
  }
}

it('clamps untranslated connections both ways, also after tc changes and a crash', async () => {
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
  await expectLaterFiltersRun(lab)
  await sh(lab, 'h2', 'tc qdisc del dev eth0 clsact')
  for (const filter of ['ipv6.*dpr_egress', 'dpr-udp'])
    await untilPasses(() => sh(lab, 'h2', `tc filter show dev eth0 egress | grep "${filter}"`))
  await expectClamped()
  await lab.killDaemon('h2')
  await lab.startDaemon('h2', SUPERVISED)
  await expectClamped()
})
