/** Liveness tracking of servers behind DNAT, with fake routing tables and ARP replies. */
import { describe, expect, it } from 'vitest'
import { TranslatedServers, type HostTables } from '../../../datapath/paths/translated-servers.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { KernelLink } from '../../../system/linux/links.ts'

const CONTAINER = parseIpv4('172.17.0.2')

function link(name: string, ifindex: number, address: string, mac = '02:00:00:00:00:01'): KernelLink {
  return { name, ifindex, mac, mtu: 1_500, up: true, addresses: [{ address, prefixLength: 16 }] }
}
const BRIDGE = {
  links: [link('eth0', 2, '10.1.0.1'), link('docker0', 3, '172.17.0.1')],
  routeTo: (address: number) =>
    address >>> 16 === CONTAINER >>> 16
      ? { ifindex: 3, gateway: 0, isOdd: false }
      : { ifindex: 2, gateway: parseIpv4('10.1.0.254'), isOdd: false },
}

class Bench {
  nowMs = 1_000
  tables: HostTables = BRIDGE
  answer: 'answers' | 'silent' | 'failed' = 'answers'
  asked: { ifindex: number; target: string }[] = []
  readonly servers = new TranslatedServers({
    ask: async ({ ifindex }, target) => {
      this.asked.push({ ifindex, target })
      return { is: this.answer }
    },
    tables: () => this.tables,
    now: () => this.nowMs,
  })

  /** Lists connections to a server `count` times, a second apart. @returns whether the server was gone after each list */
  async lists(count: number, server = CONTAINER): Promise<boolean[]> {
    const gone: boolean[] = []
    for (let i = 0; i < count; i++) {
      this.servers.isGone(server)
      this.servers.probeDue()
      await new Promise((resolve) => setImmediate(resolve))
      gone.push(this.servers.isGone(server))
      this.nowMs += 1_000
    }
    return gone
  }
}

describe('an on-link server', () => {
  it('gets an ARP probe every ten seconds while it has connections', async () => {
    const bench = new Bench()
    expect(await bench.lists(21)).not.toContain(true)
    expect(bench.asked).toEqual(Array.from({ length: 3 }, () => ({ ifindex: 3, target: '172.17.0.2' })))
  })

  it('is gone after three consecutive timeouts, and back after the first reply', async () => {
    const bench = new Bench()
    bench.answer = 'silent'
    expect(await bench.lists(4)).toEqual([false, false, true, true])
    bench.answer = 'answers'
    expect(await bench.lists(1)).toEqual([false])
  })

  it('is not considered gone if the probe cannot be sent', async () => {
    const bench = new Bench()
    bench.answer = 'failed'
    expect(await bench.lists(60)).not.toContain(true)
  })

  it('is gone if its link disappears, even if another route matches', async () => {
    const bench = new Bench()
    await bench.lists(1)
    bench.tables = { links: BRIDGE.links.slice(0, 1), routeTo: () => BRIDGE.routeTo(0) }
    expect((await bench.lists(11)).at(-1)).toBe(true)
  })

  it('is forgotten two minutes after its last connection', async () => {
    const bench = new Bench()
    await bench.lists(1)
    await bench.lists(140, parseIpv4('172.17.0.3'))
    expect(bench.asked.filter(({ target }) => target === formatIpv4(CONTAINER)).length).toBeLessThan(15)
  })
})

describe('no probe is sent, because a timeout would prove nothing, if the server is', () => {
  const noArp = { ...BRIDGE, links: [link('docker0', 3, '172.17.0.1', '00:00:00:00:00:00')] }
  const rows = [
    { name: 'behind a router', server: '192.0.2.1', tables: BRIDGE },
    { name: 'this host', server: '10.1.0.1', tables: BRIDGE },
    { name: 'on a link without ARP', server: '172.17.0.2', tables: noArp },
    { name: 'without a route', server: '172.17.0.2', tables: { links: [], routeTo: () => undefined } },
  ]
  it.each(rows)('$name', async ({ server, tables }) => {
    const bench = new Bench()
    bench.tables = tables
    expect(await bench.lists(40, parseIpv4(server))).not.toContain(true)
    expect(bench.asked).toEqual([])
  })
})
