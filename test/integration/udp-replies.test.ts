/** Unbound on the wildcard address, without `interface-automatic`, behind a firewall that lets only replies out. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually, FailedConnection } from '../patience.ts'
import { answersDns, ask, hostOf, LARGE, WHO } from './dns-server.ts'
import { dprJson, logLines, sh, untilConverged, untilEligible, untilStatus } from './hosts.ts'

const HOSTS = ['h1', 'h2']
const VIP = '10.1.0.101'
const FIREWALL = `nft 'table inet host { chain output { type filter hook output priority filter
  oif != lo udp sport 53 ct state != established drop; }; }'`
const portsFrom = (first: number) => Array.from({ length: 16 }, (_, i) => first + i)

function unboundConfig(host: string): string {
  const large = Array.from({ length: 16 }, (_, i) => `"${String(i).padStart(200, '0')}"`).join(' ')
  return `server:
    interface: 0.0.0.0
    interface: 0.0.0.0@5300
    access-control: 0.0.0.0/0 allow
    username: ""
    chroot: ""
    pidfile: ""
    use-syslog: no
    module-config: iterator
    max-udp-size: 4096
    local-data: '${WHO} TXT ${host}'
    local-data: '${LARGE} TXT ${large}'\n`
}

test.for([
  ['bpf', 'mac'],
  ['tun', 'ipip'],
] as const)(
  'with the %s datapath and %s, answers come from the VIP, or else the check fails',
  { tags: 'long' },
  async ([datapath, addressing]) => {
    const name = uniqueName()
    onTestFinished(() => labDown(name))
    const options = {
      segments: 1,
      hostsPerSegment: 2,
      gossipPreset: 'wan',
      policy: 'ring',
      datapath,
      addressing,
    } as const
    const overrides = onEveryHost(options, { services: [53, 5_300].map((port) => ({ protocol: 'udp', port })) })
    const lab = await labUp({ name, ...options, servers: false, daemons: false, overrides })
    for (const host of HOSTS) {
      const file = join(lab.paths(host).work, `unbound-${host}.conf`)
      writeFileSync(file, unboundConfig(host))
      lab.spawn(host, ['unbound', '-d', '-c', file])
      await sh(lab, host, FIREWALL)
    }
    await answersDns(lab)
    for (const host of HOSTS) await lab.startDaemon(host)
    await untilConverged(lab, HOSTS)
    await untilEligible(lab)

    // A new UDP port is balanced only after some seconds. Every query must be answered meanwhile.
    let first = 20_000
    const servingHosts = async (): Promise<string[]> => {
      const answers = await ask(lab, VIP, WHO, portsFrom((first += 16)), 2).catch((error: Error) => {
        throw new FailedConnection(error.message)
      })
      expect(new Set(answers.map(({ from }) => from))).toEqual(new Set([`${VIP}:53`]))
      return answers.map(hostOf)
    }
    await eventually('the nodes that answer', servingHosts, (hosts) => HOSTS.every((host) => hosts.includes(host)))
    const large = await ask(lab, VIP, LARGE, portsFrom(19_000))
    expect(large.filter(({ from, bytes }) => from !== `${VIP}:53` || bytes < 3_000)).toEqual([])

    // As on a kernel without the module nft_socket.
    const { work } = lab.paths('h2')
    const nft = (await sh(lab, 'h2', 'command -v nft')).trim()
    const refusing = `#!/bin/sh
      [ "$1" = -f ] || exec ${nft} "$@"
      script=$(cat)
      case $script in *'table inet dpr_udp {'*) exit 1 ;; esac
      printf '%s\\n' "$script" | ${nft} "$@"\n`
    writeFileSync(join(work, 'nft'), refusing, { mode: 0o755 })
    await lab.terminateDaemon('h2')
    await lab.startDaemon('h2', ['env', `PATH=${work}:${process.env['PATH']}`])
    const warning = 'udp/5300: the nftables rules for UDP replies are missing'
    await untilStatus(
      lab,
      'h2',
      ({ services, warnings }) => services[0]?.health === 'failing' && warnings.join().includes(warning),
    )
    expect(JSON.stringify(logLines(lab, 'h2'))).toContain('the server does not reply from the VIP')
    expect(JSON.stringify(await dprJson(lab, 'h2', 'doctor', '--config', lab.paths('h2').config))).toContain(warning)
    await eventually(
      'the nodes that answer',
      () => servingHosts().catch(() => ['none']),
      (hosts) => hosts.every((host) => host === 'h1'),
    )
  },
)
