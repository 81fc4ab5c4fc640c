/**
 * Node-IP mode with UDP tunnels, on hosts and networks that interfere with it. h1 is the entry node, and h2 is the
 * backend node.
 */
import { rmSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually, untilPasses } from '../patience.ts'
import { countNames, GETS } from './nginx.ts'
import { sh } from './hosts.ts'

const NODE_IPS = ['10.1.0.1', '[2001:db8:0:1::1]']

describe.each(['bpf', 'tun'] as const)('%s datapath', (datapath) => {
  const name = `nif${datapath}${process.pid}`
  let lab: Lab

  const backends = async (address: string): Promise<string> =>
    Object.keys(await countNames(lab, address, 6))
      .toSorted()
      .join()

  async function untilServedBy(hosts: string): Promise<void> {
    for (const address of NODE_IPS) {
      await eventually(
        `backends of ${address}`,
        () => backends(address),
        (found) => found === hosts,
      )
    }
  }

  beforeAll(async () => {
    const size = { segments: 1, hostsPerSegment: 2 }
    lab = await labUp({
      name,
      ...size,
      datapath,
      policy: 'ring',
      network: 'provider',
      family: 'both',
      encryption: 'none',
    })
    // This provider forwards every source address and protocol.
    await sh(lab, 'router', 'nft flush chain inet provider arriving')
    await untilServedBy('h1,h2')
  })
  afterAll(() => labDown(name))

  it('serves connections from a node’s other addresses on the entry node', async () => {
    const sources = ['10.1.0.22', '2001:db8:0:7::22']
    await sh(lab, 'router', `ip route add ${sources[1]} via 2001:db8:0:1::2`)
    // One at a time: the kernel reports new IPv4 addresses, while IPv6 addresses are polled.
    for (const [i, source] of sources.entries()) {
      await sh(lab, 'h2', `ip address add ${source} dev eth0 ${i === 0 ? '' : 'nodad preferred_lft 0'}`)
      const urls = Array.from({ length: 6 }, () => `http://${NODE_IPS[i]}/`)
      const retransmitted = () => sh(lab, 'h2', 'nstat -asz TcpExtTCPSynRetrans')
      // Moving a retransmitted SYN, or ejecting h2, would also get these connections answered.
      await untilPasses(async () => {
        expect(await backends(NODE_IPS[i]!)).toBe('h1,h2')
        const before = await retransmitted()
        const { stdout } = await lab.exec('h2', [...GETS, '--interface', source, '--fail-early', ...urls])
        expect([stdout, await retransmitted()]).toEqual(['h1\n'.repeat(urls.length), before])
      })
    }
  })

  it('closes the path while only the tunnel for replies is blocked', async () => {
    const rule = 'type filter hook forward priority 0; ip daddr 10.1.0.1 udp dport 7600 drop;'
    await sh(lab, 'router', `nft 'table ip cut { chain c { ${rule} }; }'`)
    const isOpen = async () => (await lab.status('h1')).paths.some(({ open }) => open)
    await eventually('the path from h1 to h2', isOpen, (open) => !open)
    expect(await backends(NODE_IPS[0]!)).toBe('h1')
    await sh(lab, 'router', 'nft delete table ip cut')
    await untilServedBy('h1,h2')
  })

  it('redirects nothing to a node while an ingress qdisc replaces its clsact', async () => {
    const foreign = 'protocol ip pref 7 u32 match ip dst 192.0.2.1/32 classid 1:1'
    await sh(
      lab,
      'h2',
      `printf 'qdisc del dev eth0 clsact\\nqdisc add dev eth0 ingress\\nfilter add dev eth0 parent ffff: ${foreign}\\n' | tc -batch -`,
    )
    const aliases = () => sh(lab, 'h2', 'ip -brief address show dev lo')
    await eventually('aliases on h2', aliases, (text) => !/250\.1\.0\.1\/|a001:db8:0:1::1\//u.test(text))
    await untilServedBy('h1')
    expect(JSON.stringify((await lab.status('h2')).warnings)).toContain('tc qdisc del dev eth0 ingress')
    expect((await lab.exec('h2', ['dpr', 'doctor', '--config', lab.paths('h2').config])).stdout).toContain(
      'eth0 has an ingress qdisc',
    )

    const filters = await sh(lab, 'h2', 'tc filter show dev eth0 parent ffff:')
    expect(filters).toContain(' pref 7 ')
    expect(filters, 'the datapath’s own program').toMatch(/ pref 48100 bpf .*dpr-/u)
    expect(filters, 'egress filters at ingress').not.toMatch(/ pref 481(?:04|05|14) /u)
    // This stands for the retransmissions of earlier connections.
    for (const [alias, client] of [
      ['250.1.0.2', '10.9.0.9'],
      ['a001:db8:0:1::2', '2001:db8:0:9::9'],
    ] as const) {
      const script = `const socket = require('node:dgram').createSocket('${alias.includes(':') ? 'udp6' : 'udp4'}')
        socket.bind(0, '${alias}', () => socket.send('x', 9, '${client}', (error) => (console.log(error?.code), socket.close())))`
      expect((await lab.exec('h2', [process.execPath, '-e', script])).stdout, `sending from ${alias}`).toBe('EPERM\n')
    }

    await sh(lab, 'h2', 'tc qdisc del dev eth0 ingress')
    await untilServedBy('h1,h2')
    expect(JSON.stringify((await lab.status('h2')).warnings)).not.toContain('qdisc')
    expect(await sh(lab, 'h2', 'nft list tables')).not.toContain('dpr_alias')
  })

  // Membership does not depend on the datapath.
  if (datapath === 'bpf')
    it('replaces the old id of a reinstalled host', async () => {
      await sh(lab, 'h1', 'dpr node stop --timeout 0s || true')
      rmSync(lab.paths('h1').state, { recursive: true })
      await lab.restartDaemon('h1')
      await untilServedBy('h1,h2')
      await untilPasses(async () => {
        for (const host of ['h1', 'h2']) expect(await lab.peers(host), host).toHaveLength(2)
      })
    })
})
