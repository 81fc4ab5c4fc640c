/** When a host gets the conntrack zone. test/integration/relayed-replies.test.ts tests its effect on clients. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { untilPasses } from '../../patience.ts'
import { CLIENT_ADDRESS, createTestHost, DEVICE, HOST_ADDRESS, type TestHost } from './namespaces.ts'

const FLOATING_IP = '10.78.0.1'
const NAT = `nft 'table ip host { chain c { type nat hook prerouting priority -100; udp dport 53 redirect to 5353; }; }'`

let host: TestHost
let plan: HostPlan

beforeEach(() => {
  host = createTestHost({ ipv6: true })
  const nodePorts = [53, 123].map((port) => ({ protocol: 'udp' as const, port }))
  const vips = [FLOATING_IP, 'fd78::1']
  plan = { device: DEVICE, interfaces: [host.eth0], vips, clamps: [], ownAddresses: [HOST_ADDRESS], nodePorts }
})
afterEach(() => host.destroy())

const zoned = () => ['ip', 'ip6'].filter((name) => host.run(`nft list table ${name} dpr_guard`).includes('ct zone'))
const datagram = (from: string, sourcePort: number, to: string, port: number) => `python3 -c 'import socket
s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("${from}", ${sourcePort})); s.sendto(b"x", ("${to}", ${port}))'`

describe('the conntrack zone', { tags: 'long' }, () => {
  it('exists only while the host relays replies and tracks their family, and adds no hook', async () => {
    const program = host.program()
    const after = async (command: string, wanted = plan) => {
      host.run(command)
      await program.must({ do: 'prepare', plan: wanted })
      return zoned()
    }
    const { ownAddresses: _own, ...vipsOnly } = plan
    expect(await after(':')).toEqual([])
    expect(await after(NAT)).toEqual(['ip'])
    expect(host.run('nft list chain ip dpr_guard relayed')).not.toContain('hook')
    expect(await after(`nft flush ruleset; ${NAT}`)).toEqual(['ip'])
    expect(await after(':', vipsOnly)).toEqual([])
    expect(await after(':', { ...vipsOnly, hasFloatingIps: true })).toEqual(['ip'])
    expect(await after('nft delete table ip host')).toEqual([])
  })

  it("replaces the entries that replies have left, and keeps the host's own", async () => {
    const program = host.program()
    await program.must({ do: 'prepare', plan })
    host.run(`${NAT}; sysctl -qw net.netfilter.nf_conntrack_udp_timeout=3600`)
    const [kept, deleted] = [
      [
        { from: HOST_ADDRESS, port: 123, clientPort: 7001, isAnswered: true },
        { from: HOST_ADDRESS, port: 40_000, clientPort: 7002, isAnswered: false },
      ],
      [
        { from: HOST_ADDRESS, port: 53, clientPort: 7003, isAnswered: true },
        { from: HOST_ADDRESS, port: 53, clientPort: 7004, isAnswered: false },
        { from: FLOATING_IP, port: 443, clientPort: 7005, isAnswered: false },
      ],
    ]
    for (const { from, port, clientPort, isAnswered } of [...kept, ...deleted]) {
      host.run(datagram(from, port, CLIENT_ADDRESS, clientPort))
      if (isAnswered) host.runInClient(datagram(CLIENT_ADDRESS, clientPort, from, port))
    }
    host.runInClient(datagram(CLIENT_ADDRESS, 7000, HOST_ADDRESS, 53))
    const clientPorts = () => host.run(`grep -oP 'dport=\\K700.\\b' /proc/net/nf_conntrack | sort | xargs`).trim()
    await untilPasses(() => expect(clientPorts()).toBe('7000 7001 7002 7003 7004 7005'))
    await program.must({ do: 'prepare', plan })
    await untilPasses(() => expect(clientPorts()).toBe('7000 7001 7002'))
  })

  it('is left out on a kernel without zones', async () => {
    const directory = join(host.runtimeDirectory, 'bin')
    mkdirSync(directory)
    const nft = host.run('command -v nft').trim()
    const script = `#!/bin/sh
      [ "$1" = -f ] || exec ${nft} "$@"
      text=$(cat)
      case $text in *'ct zone'*) echo 'Operation not supported' >&2; exit 1; esac
      echo "$text" | ${nft} "$@"`
    writeFileSync(join(directory, 'nft'), script, { mode: 0o755 })
    host.run(NAT)
    await host.program({ path: `${directory}:${process.env['PATH']}` }).must({ do: 'prepare', plan })
    expect(zoned()).toEqual([])
  })
})
