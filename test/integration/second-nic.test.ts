/**
 * VIPs on two NICs, without `attachments`. The second NIC is a bridge on h2, and appears late on h1, the preferred
 * owner. The clients are on the router, which is in both subnets.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { parseDocument } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { urlOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { sh, untilConverged } from './hosts.ts'
import { nginxCommand, nginxSite, onAllAddresses } from './matrix/servers.ts'
import { loadChains, startProcess } from './matrix/site.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'

const HOSTS = ['h1', 'h2']
const ON_FIRST = '10.1.0.101'
const ON_SECOND = ['10.2.0.101', '2001:db8:0:2::101'] as const
const VIPS = [ON_FIRST, ...ON_SECOND]
const ADDED = '10.2.0.102'

describe.each([
  { datapath: 'bpf', hasDefaultRoute: false },
  { datapath: 'tun', hasDefaultRoute: true },
] as const)(
  '$datapath datapath, default route on the second NIC: $hasDefaultRoute',
  ({ datapath, hasDefaultRoute }) => {
    const name = uniqueName()
    let lab: Lab

    async function plug(host: string, device: string): Promise<void> {
      await sh(
        lab,
        'router',
        `ip link add ${host} up master second type veth peer name eth1 netns ${lab.namespace(host)}`,
      )
      await sh(
        lab,
        host,
        `${device === 'eth1' ? '' : `ip link add ${device} up type bridge; ip link set eth1 master ${device}`}
      ip link set eth1 up
      ip address add 10.2.0.${host[1]}/24 dev ${device}; ip address add 2001:db8:0:2::${host[1]}/64 dev ${device}
      ${hasDefaultRoute ? 'ip route prepend default via 10.2.0.254' : ''}`,
      )
    }

    async function untilOwner(owner: string, vips: readonly string[]): Promise<void> {
      const owners = async () =>
        (await Promise.all(HOSTS.map((host) => lab.status(host)))).flatMap(({ addresses }) =>
          vips.map((vip) => addresses.find(({ address }) => address === vip)?.announcer),
        )
      await eventually('the owners', owners, (found) => found.every((one) => one === owner), { everyMs: 200 })
      await untilConverged(lab, HOSTS)
    }

    /** Returns the nodes that serve new connections. A failed connection throws. */
    async function servers(vip: string): Promise<string[]> {
      const answers = await sh(
        lab,
        'router',
        `curl -sS -m 20 --fail-early -H 'Connection: close' '${urlOf(vip)}?[1-20]'`,
      )
      return [...new Set(answers.match(/^h\d/gmu))].toSorted()
    }

    async function expectH1ExcludedWithoutRouting(): Promise<void> {
      await loadChains(
        lab,
        'router',
        'chain forward { type filter hook forward priority filter; oifname "second" drop; }',
      )
      for (const vip of ON_SECOND)
        await eventually(
          'the servers',
          () => servers(vip),
          (found) => found.join() === 'h2',
          { everyMs: 500 },
        )
    }

    const expectBalanced = (vips: readonly string[]) =>
      repeatAfterStall(lab, async () => {
        const found: string[][] = []
        for (const vip of vips) found.push(await servers(vip))
        unlessStalled(() => expect(found).toEqual(vips.map(() => HOSTS)))
      })

    beforeAll(async () => {
      const common = { attachments: [], publishedRanges: ['10.1.0.96/28', '10.2.0.96/28', '2001:db8:0:2::100/120'] }
      const overrides = { h1: { ...common, published: VIPS }, h2: { ...common, published: [] } }
      const network = { segments: 1, hostsPerSegment: 2, family: 'both', gossipPreset: 'wan' } as const
      lab = await labUp({ ...network, name, datapath, policy: 'ring', daemons: false, servers: false, overrides })
      await sh(
        lab,
        'router',
        `ip link add second up address 02:00:00:00:02:fe type bridge mcast_snooping 0
      ip address add 10.2.0.254/24 dev second; ip address add 2001:db8:0:2::254/64 dev second`,
      )
      await plug('h2', 'br1')
      for (const host of HOSTS) {
        startProcess(lab, host, nginxCommand(lab.paths(host).work, 'nginx', [nginxSite(onAllAddresses(80), host)]))
        await lab.startDaemon(host)
      }
      await untilConverged(lab, HOSTS)
    })
    afterAll(() => labDown(name))

    test('a preferred owner without the subnet leaves its VIPs to a peer, and serves as a backend', async () => {
      await untilOwner('h2', ON_SECOND)
      await expectBalanced(VIPS)
    })

    test('a node without the subnet gets none of its clients once the router stops forwarding to it', async () => {
      await expectH1ExcludedWithoutRouting()
      await expectBalanced([ON_FIRST])
    })

    test('the VIPs fail back when the NIC appears', async () => {
      await plug('h1', 'eth1')
      await untilOwner('h1', VIPS)
      await expectBalanced(VIPS)
    })

    test("redirected packets reach the firewall on their VIP's NIC", async () => {
      const chain = `chain input { type filter hook input priority filter
      tcp dport 80 iifname eth0 ip daddr ${ON_FIRST} accept
      tcp dport 80 iifname != { lo, br1 } counter drop
    }`
      await loadChains(lab, 'h2', chain)
      await expectBalanced(VIPS)
      expect(await sh(lab, 'h2', 'nft list table inet site')).toContain('packets 0 ')
    })

    test.for(ON_SECOND)(
      'a client of %s on the first NIC is served only if the firewall allows it there',
      async (vip) => {
        const sendTo = async (host: string) => {
          const [, mac] = /ether (\S+)/u.exec(await sh(lab, host, 'ip link show eth0'))!
          await sh(
            lab,
            'router',
            `ip route replace ${vip} dev lan-a; ip neighbour replace ${vip} lladdr ${mac} dev lan-a`,
          )
        }
        await loadChains(
          lab,
          'h2',
          'chain input { type filter hook input priority filter; tcp dport 80 iifname != { lo, br1 } drop; }',
        )
        await sendTo('h2')
        expect(await sh(lab, 'router', `curl -s -m 2 -Z --parallel-immediate '${urlOf(vip)}?[1-6]' || true`)).toBe('')
        await sendTo('h1')
        expect(await servers(vip)).toEqual(['h1'])
        await sh(lab, 'router', `ip route delete ${vip}; ip neighbour delete ${vip} dev lan-a`)
      },
    )

    test('a reload adds a VIP, which is announced only in its subnet', async () => {
      const rule = `type filter hook input priority filter; iifname lan-a arp saddr ip ${ADDED} counter`
      await sh(lab, 'router', `nft 'table arp seen { chain input { ${rule}; }; }'`)
      const config = parseDocument(readFileSync(lab.paths('h1').config, 'utf8'))
      config.set('published', [...VIPS, ADDED])
      writeFileSync(lab.paths('h1').config, config.toString())
      await sh(lab, 'h1', 'dpr node reload')
      await untilOwner('h1', [ADDED])
      await expectBalanced([ADDED])
      expect(await sh(lab, 'router', 'nft list table arp seen')).toContain('packets 0 ')
    })

    test('a killed daemon resumes on both NICs', async () => {
      await lab.killDaemon('h1')
      await lab.startDaemon('h1')
      await untilConverged(lab, HOSTS)
      await untilOwner('h1', VIPS)
      await expectBalanced(VIPS)
    })

    test('only the VIPs of a failed NIC fail over', async () => {
      await sh(lab, 'h2', 'ip neighbour flush dev br1')
      await sh(lab, 'h1', 'ip link set eth1 down')
      await untilOwner('h2', ON_SECOND)
      await untilOwner('h1', [ON_FIRST])
      for (const vip of VIPS) expect(await servers(vip)).toContain('h2')
      await expectH1ExcludedWithoutRouting()
    })
  },
)
