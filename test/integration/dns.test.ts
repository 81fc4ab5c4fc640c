/** Balances a real DNS server. UDP is redirected by MAC rewriting and by IPIP, and responses come from the VIP. */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { expectBackends } from './backends.ts'
import { answersDns, ask, DNS_SERVER, hostOf, LARGE, WHO } from './dns-server.ts'
import { DropWatch } from './drops.ts'
import { settledStatus } from './hosts.ts'

const name = `dns${process.pid}`
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  // h1 does not run the service, so it redirects even after a stall.
  { protocol: 'udp', port: 53, nodes: ['h2', 'h3', 'h4'] },
]

let lab: Lab
let drops: DropWatch
let address: string

beforeAll(async () => {
  // The lab is the paper's centralized router: h1 serves nothing itself, so everything at its VIP is redirected.
  const overrides = Object.fromEntries(['h1', 'h2', 'h3', 'h4'].map((host) => [host, { services: SERVICES }]))
  lab = await labUp({ name, gossipPreset: 'wan', policy: 'router', server: DNS_SERVER, overrides })
  address = lab.host('h1').published[0]!
  await answersDns(lab)
  drops = await DropWatch.begin(lab)
})
afterAll(async () => await labDown(name))

describe('a DNS server', () => {
  it('is reached by mac and by ipip, and responds from the VIP', async () => {
    let port = 20_000
    await expectBackends(lab, { address, protocol: 'udp', port: 53 }, ['h2', 'h3', 'h4'], async () => {
      const ports = Array.from({ length: 30 }, () => port++)
      const answers = await ask(lab, address, WHO, ports)
      expect(new Set(answers.map(({ from }) => from))).toEqual(new Set([`${address}:53`]))
      return answers.map(hostOf)
    })
    const { packets } = await settledStatus(lab, 'h1')
    expect(Math.min(packets.mac, packets.ipip)).toBeGreaterThanOrEqual(10)
  })

  it('keeps a client port on one backend', async () => {
    const ports = Array.from({ length: 12 }, (_, i) => 21_000 + i)
    const hosts = (await ask(lab, address, WHO, ports, 2)).map(hostOf)
    expect(hosts.filter((_, i) => i % 2 === 1)).toEqual(hosts.filter((_, i) => i % 2 === 0))
  })

  it('sends fragmented responses directly to the client', async () => {
    for (const { bytes } of await ask(lab, address, LARGE, [22_000, 22_001, 22_002])) {
      expect(bytes).toBeGreaterThan(3_000)
    }
  })

  it('counts no dropped packets', async () => {
    for (const { name: host } of lab.hosts) expect(await drops.since(host), host).toEqual([])
  })
})
