/**
 * Host firewalls with a default-drop input policy, in a three-node cluster that redirects everything through WireGuard.
 * h1 accepts services only from the TUN device, h2 only from its NIC, and h3 from any interface. h1 also has connmark
 * rules, as used for two uplinks.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { expectBackends, untilBackends } from './backends.ts'
import { untilConverged, answerFrom, startedNode, type TestDaemon } from './hosts.ts'
import { countNames } from './nginx.ts'
import { eventually } from '../patience.ts'

const NAME = `firewall${process.pid}`
const HOSTS = ['h1', 'h2', 'h3'] as const
/** Number of requests to each address; the ring of three has its turn several times. */
const REQUESTS = 9

const closed = (web: string): string => `table inet site { chain in { type filter hook input priority 0; policy drop
  ct state established,related accept
  iifname lo accept
  icmp type echo-request accept
  iifname eth0 tcp dport 7600 accept
  iifname eth0 udp dport 51820 accept
  ${web}
}; }`
const UPLINKS = `table ip uplinks {
  chain in { type filter hook prerouting priority mangle; meta mark set ct mark; }
  chain out { type route hook output priority mangle; meta mark set ct mark; }
}`

let lab: Lab
const daemons: TestDaemon[] = []

const rules = async (host: string, text: string): Promise<void> => {
  const { stderr } = await lab.exec(host, ['nft', text])
  expect(stderr).toBe('')
}

beforeAll(async () => {
  const options = { segments: 1, hostsPerSegment: 3, policy: 'ring', encryption: 'all', datapath: 'bpf' } as const
  lab = await labUp({ name: NAME, daemons: false, ...options })
  await rules('h1', closed('iifname "dpr0" tcp dport { 80, 81 } accept'))
  await rules('h1', UPLINKS)
  await rules('h2', closed('iifname "eth0" tcp dport 80 accept'))
  for (const host of HOSTS) daemons.push(await startedNode(lab, host))
  await untilConverged(lab, HOSTS)
  for (const { published } of lab.hosts) await untilBackends(lab, { address: published[0]! }, HOSTS)
})
afterAll(async () => {
  for (const daemon of daemons) daemon.kill('SIGKILL')
  await labDown(NAME)
})

/** Keeps connecting until every node has served. Every connection must succeed. */
async function untilAllServe(address: string): Promise<void> {
  const names = async () => Object.keys(await countNames(lab, address, REQUESTS))
  await eventually(`nodes that serve ${address}`, names, (found) => found.length === HOSTS.length)
}

it('new connections are delivered on the interface that each firewall allows, for every entry node', async () => {
  const vips = lab.hosts.map(({ published }) => published[0]!)
  for (const address of vips) await untilAllServe(address)
  for (const address of vips) await expectBackends(lab, { address }, HOSTS)
})

it('a closed port refuses connections even when packet marks are overwritten', async () => {
  const { stderr } = await lab.exec('client', ['curl', '-sS', '-m', '10', `http://${lab.host('h1').published[0]!}:81/`])
  expect(stderr).toMatch(/refused|Couldn't connect/)
  expect(stderr).not.toMatch(/timed out/i)
})

it('a node whose firewall drops a service is ejected, and serves again when the firewall is opened', async () => {
  const address = lab.host('h1').published[0]!
  await rules('h3', closed(''))
  // Clients do not wait for each other: an ejection needs retransmitted SYNs from several connections.
  const answers: Promise<string>[] = []
  const warnings = async () => {
    answers.push(answerFrom(lab, address, 60))
    return (await lab.status('h1')).warnings.filter((text) => text.includes('h3') && text.includes('tcp/80'))
  }
  await eventually('h1 has ejected h3', warnings, (found) => found.length > 0, { everyMs: 100 })
  // The ejection moves the handshakes that h3 has dropped, so no connection fails.
  expect(new Set(await Promise.all(answers.splice(0)))).toEqual(new Set(['h1', 'h2']))
  await lab.exec('h3', ['nft', 'delete', 'table', 'inet', 'site'])
  await untilAllServe(address)
  await eventually('the warning has gone', warnings, (found) => found.length === 0, { everyMs: 100 })
  expect(HOSTS).toEqual(expect.arrayContaining(await Promise.all(answers)))
})
