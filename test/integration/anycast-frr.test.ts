/**
 * Runs the FRR versions of two Debian releases with the unmodified configuration from docs/anycast.md. The router must
 * have an IPv4 and an IPv6 route while DPR serves the addresses, and lose both routes afterwards.
 */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { homedir, tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { FRR_DIRECTORY } from '../../lab/frr.ts'
import { eventually } from '../patience.ts'

const HERE = import.meta.dirname
const DPR = join(HERE, '../../cli/dpr')
const DEBIAN_13 = join(homedir(), '.cache/dpr/debian/frr-trixie')
const PAGE = readFileSync(join(HERE, '../../docs/anycast.md'), 'utf8')
const [, ADDRESSES = ''] = /```yaml\n([^]*?)```/u.exec(PAGE)!
const [, FRR = ''] = /^\*\*FRR[^`]*`[^]*?\n```\n([^]*?)```/mu.exec(PAGE)!

/** Configuration of BIRD, the router of the page's example. */
const BIRD = `router id 10.1.0.254;
protocol device {}
protocol bfd { interface "*" { interval 100 ms; multiplier 3; }; }
template bgp host { local as 64512; connect delay time 1; connect retry time 1; error wait time 1, 2; bfd on; }
protocol bgp host4 from host { neighbor 10.1.0.1 as 64513; ipv4 { import all; export none; }; }
protocol bgp host6 from host { neighbor fe80::1%'eth0' as 64513; ipv6 { import all; export none; }; }
`
const HOST = `anyfrr${process.pid}h`
const ROUTER = `anyfrr${process.pid}r`
const NETWORK = `
  ip netns add ${HOST} && ip netns add ${ROUTER}
  ip -n ${HOST} link add eth0 type veth peer name eth0 netns ${ROUTER}
  for side in '${HOST} 1' '${ROUTER} 254'; do
    set -- $side
    ip -n $1 link set lo up
    ip -n $1 link set eth0 addrgenmode none up
    ip -n $1 address add 10.1.0.$2/24 dev eth0
    ip -n $1 address add fe80::$2/64 dev eth0 nodad
  done
  ip -n ${HOST} route add default via 10.1.0.254
  ip -n ${HOST} -6 route add default via fe80::254 dev eth0`

let directory: string
let programs: ChildProcess[]

beforeEach(() => {
  programs = []
  directory = mkdtempSync(join(tmpdir(), 'dpr-frr-'))
  execFileSync('sh', ['-ec', NETWORK])
})
afterEach(() => {
  // Everything that a program has started ends with it, because of unshare(1).
  for (const program of programs) program.kill('SIGKILL')
  for (const namespace of [HOST, ROUTER]) execFileSync('ip', ['netns', 'delete', namespace])
  rmSync(directory, { recursive: true })
})

function start(namespace: string, command: readonly string[], input = ''): ChildProcess {
  const program = spawn('nsenter', [`--net=/run/netns/${namespace}`, ...command], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  program.stdin.end(input)
  programs.push(program)
  return program
}

async function untilRouterHears(what: string, isRight: (routes: string) => boolean): Promise<void> {
  const command = ['-s', join(directory, 'bird.ctl'), 'show', 'route']
  const routes = () => execFileSync('birdc', command, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'] })
  await eventually(what, routes, isRight, { withinMs: 60_000 })
}

it.for([
  // FRR of Debian 12 does not know `redistribute local`, and says so.
  { debian: 12, root: '', config: FRR.replaceAll(/^ *redistribute local .*\n/gmu, '') },
  { debian: 13, root: DEBIAN_13, config: FRR },
])('on Debian $debian, announces and withdraws IPv4 and IPv6 routes', async ({ root, config }, { skip }) => {
  if (!existsSync(join(FRR_DIRECTORY, 'bgpd'))) skip('FRR is not installed (Debian: frr)')
  if (root !== '') execFileSync('sh', [join(HERE, '..', 'fetch-debian.sh'), root, 'frr'], { stdio: 'inherit' })
  const file = (name: string) => join(directory, name)
  writeFileSync(file('bird.conf'), BIRD)
  start(ROUTER, ['bird', '-f', '-c', file('bird.conf'), '-s', file('bird.ctl')])
  const frr = start(HOST, ['sh', join(HERE, 'frr.sh'), root], config)
  let said = ''
  frr.stdout!.on('data', (bytes: Buffer) => (said += bytes.toString()))
  await eventually(
    'FRR',
    () => said,
    (text) => text.includes('\nconfigured\n'),
  )

  execFileSync(DPR, ['init', '--dir', directory, '--key-only'])
  writeFileSync(
    file('config.yaml'),
    `${ADDRESSES}name: h1
nodeAddress: 10.1.0.1
services: [{ protocol: tcp, port: 80 }]
clusterKeyFile: ${file('cluster.key')}
stateDirectory: ${file('state')}
runtimeDirectory: ${file('run')}
exits: { restartLeaseMs: 3000 }
`,
  )
  const daemon = () => start(HOST, [DPR, 'node', 'start', '--config', file('config.yaml')])
  const isAnnounced = (routes: string) => /^203\.0\.113\.10\/32 [^]*^2001:db8::10\/128 /mu.test(routes)
  const isWithdrawn = (routes: string) => !/^(?:203|2001)/mu.test(routes)

  const first = daemon()
  await untilRouterHears('both addresses', isAnnounced)
  first.kill('SIGKILL')
  await untilRouterHears('neither, once the lease of a killed daemon is over', isWithdrawn)
  daemon()
  await untilRouterHears('both again', isAnnounced)
  execFileSync('nsenter', [
    `--net=/run/netns/${HOST}`,
    DPR,
    'node',
    'stop',
    '--no-drain',
    '--socket',
    file('run/control.sock'),
  ])
  await untilRouterHears('neither, after a stop', isWithdrawn)
  expect(said).not.toContain('Unknown command')
})
