/** Many VIPs fail over behind a switch that limits each port's ARP and NDP rate, to a router that never asks again. */
import { afterAll, expect, test } from 'vitest'
import { urlOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { sh, untilConverged } from './hosts.ts'

const VIPS = Array.from({ length: 30 }, (_, i) => [`10.1.0.${128 + i}`, `2001:db8:0:1::1:${i + 1}`]).flat()
const LIMIT = 'limit rate over 15/second burst 5 packets drop'
const name = uniqueName()

afterAll(() => labDown(name))

test('the router learns the new owner of every VIP', async () => {
  const publishedRanges = ['10.1.0.128/26', '2001:db8:0:1::1:0/112']
  const overrides = { h1: { publishedRanges, published: VIPS }, h2: { publishedRanges, published: [] } }
  const lab = await labUp({ name, segments: 1, hostsPerSegment: 2, family: 'both', daemons: false, overrides })
  const { segment } = lab.host('h1')
  const untilAllAt = (host: string) => {
    const elsewhere = async (): Promise<string[]> => {
      const entries = await sh(lab, 'router', `ip neighbour show dev ${segment}`)
      return VIPS.filter((vip) => !entries.includes(`${vip} lladdr ${lab.host(host).mac}`))
    }
    return eventually(`VIPs that are not at ${host}`, elsewhere, ({ length }) => length === 0, { everyMs: 250 })
  }
  await sh(lab, 'router', `for ip in ipv4 ipv6; do sysctl net.$ip.neigh.${segment}.delay_first_probe_time=3600; done`)
  for (const host of ['h1', 'h2']) await lab.startDaemon(host)
  await untilConverged(lab, ['h1', 'h2'])
  await untilAllAt('h1')
  await sh(
    lab,
    'switch',
    `nft 'table bridge limits { chain ports { type filter hook prerouting priority 0;
      iifname h2 ether type arp ${LIMIT}
      iifname h2 icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ${LIMIT}
    }; }'`,
  )
  await lab.killHost('h1')
  await untilAllAt('h2')
  const urls = VIPS.map((vip) => `'${urlOf(vip)}'`).join(' ')
  const answers = await sh(lab, 'router', `curl -sS -m 60 --fail-early ${urls}`)
  expect(answers.match(/h2/gu)?.length).toBeGreaterThanOrEqual(VIPS.length)
})
