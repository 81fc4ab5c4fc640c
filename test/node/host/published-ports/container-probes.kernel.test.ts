/** A published port whose container translates it again, as Swarm's ingress namespace does. */
import { execSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { closeSync, openSync } from 'node:fs'
import { createServer } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { enterOwnNetworkNamespace } from '../../../../lab/harness/own-namespace.ts'
import { probeByLoopback } from '../../../../node/host/linux/probes.ts'
import { containerProbes } from '../../../../node/host/published-ports/container-probes.ts'

const [HOST, CONTAINER] = ['192.0.2.1', '192.0.2.2']

test.for(['tcp', 'udp'] as const)("the host's reject rule closes no %s port", { tags: 'long' }, async (protocol) => {
  enterOwnNetworkNamespace()
  const fd = openSync('/proc/thread-self/ns/net', 'r')
  onTestFinished(() => closeSync(fd))
  const container = `/proc/${process.pid}/fd/${fd}`
  const server = protocol === 'tcp' ? createServer().listen(81) : createSocket('udp4').bind(81)
  await once(server, 'listening')
  execSync(`nft 'table t { chain c { type nat hook prerouting priority 0; ${protocol} dport 80 redirect to 81; }; }'`)
  enterOwnNetworkNamespace()
  execSync(`set -e; ip link set lo up; ip link add veth up type veth peer name eth0 netns ${container}
    ip address add ${HOST}/24 dev veth
    nsenter --net=${container} sh -ec 'ip address add ${CONTAINER}/24 dev eth0; ip link set eth0 up'
    nft 'table t {
      chain published { type nat hook output priority -100; ip daddr ${HOST} ${protocol} dport 80 dnat to ${CONTAINER}; }
      chain strict { type filter hook output priority 0; oif lo accept; tcp dport 80 reject with tcp reset; reject; }
    }'`)
  const probes = containerProbes(probeByLoopback)
  onTestFinished(() => probes.close())
  const target = (await probes.locator()({ protocol, address: HOST, port: 80 }))!
  expect([80, 81].map((port) => probes.hasSocket({ ...target, port }))).toEqual([false, true])
  expect(await probes.probe(target, HOST)).not.toBe('closed')
  await once(server.close(), 'close')
  execSync('nft flush chain t strict')
  expect(await probes.probe(target, HOST)).toBe('closed')
})
