/** Another program undoes each kind of host change under running daemons, in each address mode and both families. */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { wireguardPrefix } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { anycastOf, serviceAddressesOf, type LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilPasses } from '../patience.ts'
import { logLines, nftTables, sh } from './hosts.ts'
import { expectSurvival, flowsByHost } from './long-lived-flows.ts'

const NAME = `undone${process.pid}`
const WG = `${wireguardPrefix(NAME)}h1`

/** What another program does, and a loss that the log must name. The periodic checks name none. */
type Step = readonly [command: string, loss: string]

/** The local routes of the host's own addresses are not DPR's to restore. */
const FLUSH_LOCAL_ROUTES = 'for family in -4 -6; do ip $family route flush table local dev'

const FILTERS: Step = ['tc qdisc del dev eth0 clsact', 'tc filters on eth0']
const RULESET: Step = ['nft flush ruleset', 'nftables table ip6 dpr_guard']

const MODES: {
  mode: string
  tags: string[]
  options: LabSpecOptions
  addressesOf: (lab: Lab) => readonly string[]
  prepare?: string
  steps: Step[]
}[] = [
  {
    mode: 'node-IP mode',
    tags: [],
    options: { network: 'provider', encryption: 'all', datapath: 'bpf' },
    addressesOf: () => ['10.1.0.1', '2001:db8:0:1::1'],
    steps: [
      [`ip address flush dev ${WG}-in`, `address 169.254.77.78 on ${WG}-in`],
      [`ip link set ${WG}-in down mtu 1300`, `MTU of ${WG}-in`],
      [`tc qdisc del dev ${WG} clsact`, `tc filters on ${WG}`],
      [`sysctl -qw net.ipv4.conf.${WG}-in.rp_filter=1`, `rp_filter of ${WG}-in`],
      ['ip -6 address flush dev lo scope global', ' on lo'],
      FILTERS,
      RULESET,
    ],
  },
  {
    mode: 'floating-VIP mode with a container',
    tags: ['long'],
    options: { datapath: 'bpf' },
    addressesOf: (lab) => serviceAddressesOf(lab.host('h1')),
    prepare: `sysctl -qw net.ipv4.ip_forward=1; ip link add box type veth peer name box1
      nft 'table ip site { chain out { type nat hook postrouting priority 100; iifname box masquerade; }; }'`,
    steps: [
      ['ip address flush dev lo to 10.1.0.102', 'address 10.1.0.102 on lo'],
      ['ip -6 address flush dev lo scope global', 'address 2001:db8:0:1::101 on lo'],
      ['ip route del table local 10.1.0.101 dev lo', 'address 10.1.0.101 on lo'],
      ['ip route flush table local root 0.77.0.0/16', 'route to 0.77.0.0'],
      ['ip neighbour flush dev eth0 nud permanent', 'neighbor 0.78.0.1 on eth0'],
      ['tc qdisc del dev lo clsact', 'tc filters on lo'],
      ['tc filter del dev eth0 ingress pref 48113', 'tc filter 48113 on eth0'],
      ['tc filter del dev eth0 egress', 'tc filter 48100 on eth0'],
      FILTERS,
      ['nft flush table inet dpr_ports', 'nftables table inet dpr_ports'],
      ['nft delete table arp dpr_yield', 'nftables table arp dpr_yield'],
      ['nft insert rule ip dpr_guard arriving accept', 'nftables table ip dpr_guard'],
    ],
  },
  {
    mode: 'anycast mode with the TUN datapath',
    tags: ['long'],
    options: { arrivals: 'anycast', datapath: 'tun' },
    addressesOf: ({ spec }) => anycastOf(spec),
    steps: [
      ['ip route flush proto 205', 'route to 10.99.0.1'],
      ['ip -6 route flush proto 205', 'route to 2001:db8:0:99::1'],
      ['ip address del 169.254.77.79/32 dev lo', 'address 169.254.77.79 on lo'],
      ['ip address del 10.99.0.1/32 dev lo', 'address 10.99.0.1 on lo'],
      [`${FLUSH_LOCAL_ROUTES} dpranycast0; done`, 'address 2001:db8:0:99::1 on dpranycast0'],
      ['ip link set dpranycast0 down', 'link state of dpranycast0'],
      ['ip link del dpranycast0', 'device dpranycast0'],
      ['ip link set dpr0 down', 'link state of dpr0'],
      ['ip link set dpr0 address 02:00:00:00:00:99', 'MAC address of dpr0'],
      ['ip address flush dev dpr0', 'address 169.254.77.77 on dpr0'],
      ['tc qdisc del dev dpr0 clsact', 'tc filters on dpr0'],
      FILTERS,
      RULESET,
    ],
  },
]

/** Lists the host's network configuration, without the numbers that change when an object is created again. */
async function configuration(lab: Lab): Promise<string> {
  const listed = await sh(
    lab,
    'h1',
    `ip -o link; ip -o address; ip route show table all | grep -v ^multicast; ip neighbour show nud permanent
    for d in $(ls /sys/class/net); do
      for hook in ingress egress; do tc filter show dev $d $hook | sed -n "s/^filter .*\\(pref [0-9]* [a-z0-9]*\\).*/$d $hook \\1/p"; done
    done
    cd /proc/sys/net; grep . ipv4/conf/*/rp_filter ipv4/conf/*/arp_ignore ipv6/conf/*/disable_ipv6`,
  )
  const lines = listed.replaceAll(/^\d+: | state \w+| qdisc \w+/gmu, '').split('\n')
  return `${[...new Set(lines)].toSorted().join('\n')}\n${nftTables(await sh(lab, 'h1', 'nft --stateless list ruleset'))}`
}

const restored = (lab: Lab): string[] =>
  logLines(lab, 'h1').flatMap((line) => (line.event === 'host-restored' ? (line['restored'] as string[]) : []))

for (const { mode, tags, options, addressesOf, prepare, steps } of MODES) {
  describe(mode, { tags }, () => {
    let lab: Lab
    let flows: SteadyClient

    beforeAll(async () => {
      const shape = { segments: 1, hostsPerSegment: 2, family: 'both', policy: 'router', gossipPreset: 'wan' } as const
      lab = await labUp({ name: NAME, ...shape, ...options })
      if (prepare !== undefined) {
        await sh(lab, 'h1', prepare)
        await untilPasses(async () => expect(await sh(lab, 'h1', 'ip route show table local')).toContain('0.77.0.0'))
      }
      flows = new SteadyClient(lab, addressesOf(lab), { counts: { echo: 8 }, intervalMs: 20 }, 1)
      await expectSurvival(flows)
    })
    afterAll(async () => {
      await flows?.end(5_000)
      await labDown(NAME)
    })

    it("the daemon's own changes are no loss", () => {
      expect(flowsByHost(flows)).toHaveProperty('h2')
      expect(restored(lab)).toEqual([])
    })

    it.each(steps)('%s', async (command, loss) => {
      const [before, { length }] = [await configuration(lab), restored(lab)]
      await sh(lab, 'h1', command)
      await untilPasses(() => expect(restored(lab).slice(length)).toContainEqual(expect.stringContaining(loss)))
      await untilPasses(async () => expect(await configuration(lab)).toBe(before))
    })

    it('no connection has ended', () => expectSurvival(flows))
  })
}
