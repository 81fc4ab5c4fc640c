/** Address probes to a real server behind a veth pair. Both hosts have the VIPs on `lo`. */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type AddressProbe, AddressProber } from '../../../datapath/paths/address-prober.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { interfaceIndex } from '../../../system/linux/libc.ts'
import { untilPasses } from '../../patience.ts'

enterOwnNetworkNamespace()
const [OWN_MAC, PEER_MAC] = ['02:00:00:00:00:01', '02:00:00:00:00:02']
const REPLY_MS = 120_000
const prober = new AddressProber()
let peer: ChildProcess

const sh = (script: string, pid = process.pid): string =>
  execFileSync('nsenter', ['-t', `${pid}`, '-n', 'sh', '-ec', script], { encoding: 'utf8' })
const connections = (): string => sh('ss -Htn state connected', peer.pid)

beforeAll(async () => {
  const server = "net.createServer().listen(80, () => console.log('listening'))"
  peer = spawn('unshare', ['--net', process.execPath, '-e', server], { stdio: ['ignore', 'pipe', 'inherit'] })
  await once(peer.stdout!, 'data')
  sh(`ip link add eth0 address ${OWN_MAC} type veth peer name eth0 address ${PEER_MAC} netns ${peer.pid}`)
  const setUp = (host: number) => `ip link set lo up; ip link set eth0 up
    ip address add 10.78.0.${host}/24 dev eth0; ip address add fd78::${host}/64 dev eth0 nodad
    ip address add 10.78.0.100/32 dev lo; ip address add fd78::100/128 dev lo nodad`
  sh(setUp(1))
  sh(`${setUp(2)}; for at in 10.78.0.1 fd78::1; do ip neigh add $at lladdr ${OWN_MAC} dev eth0; done`, peer.pid)
  await untilPasses(() => {
    for (const { pid } of [process, peer]) expect(sh('ip link show eth0', pid)).toContain('state UP')
  })
})

afterAll(() => {
  prober.close()
  peer.kill('SIGKILL')
})

describe.each([
  ['10.78.0.100', '10.78.0.1'],
  ['fd78::100', 'fd78::1'],
])('probes of %s', (address, source) => {
  const ask = (changes: Partial<AddressProbe>, timeoutMs = REPLY_MS) =>
    prober.ask(
      { ifindex: interfaceIndex('eth0'), nextHop: parseMac(PEER_MAC), source, address, port: 80, ...changes },
      timeoutMs,
    )

  it('get their own results, and leave no connection or packet socket', async () => {
    const replies = await Promise.all([
      ask({}),
      ask({ port: 81 }),
      ask({ nextHop: parseMac('02:00:00:00:00:03') }, 20),
      ask({ ifindex: 9_999 }),
    ])
    expect(replies).toEqual(['open', 'closed', 'silent', 'failed'])
    await untilPasses(() => expect(connections() + sh('ss -Ha --packet')).toBe(''))
    const counters = sh('nstat -asz TcpPassiveOpens TcpExtEmbryonicRsts', peer.pid)
    expect(counters).toMatch(/PassiveOpens +0 /u)
    expect(counters).toMatch(/EmbryonicRsts +[1-9]/u)
  })

  it('find a reply that arrived while the process was stalled', async () => {
    const reply = ask({}, 1)
    sh(`timeout 120 sh -c 'until ss -Ha --packet | grep -Eq "UNCONN +[1-9]"; do :; done'`)
    expect(await reply).toBe('open')
  })
})
