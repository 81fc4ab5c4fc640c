/** The connections of programs and masqueraded containers are listed, and reset at both ends while they are idle. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { openSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { resetClients } from '../../../../datapath/paths/client-resetter.ts'
import { enterOwnNetworkNamespace } from '../../../../lab/harness/own-namespace.ts'
import { keepLocal } from '../../../../node/host/checks/local-socket.ts'
import { LinuxLocalClients } from '../../../../node/host/linux/local-clients.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { CLONE_NEWNET, setns } from '../../../../system/linux/libc.ts'
import { ClientConnections } from '../../../../system/sockets/client-connections.ts'
import { CLIENT_LABELS } from '../../../../system/sockets/routed-connections.ts'

const namespaces = { box: 0, peer: 0, host: 0 }
type Name = keyof typeof namespaces
const clients = new LinuxLocalClients()

async function inside<T>(name: Name, act: () => T | Promise<T>): Promise<T> {
  setns(namespaces[name], CLONE_NEWNET)
  try {
    return await act()
  } finally {
    setns(namespaces.host, CLONE_NEWNET)
  }
}
const shell = (name: Name, script: string) => inside(name, () => execFileSync('sh', ['-ec', script]))
const configure = (device: string, net: number, last: number): string =>
  `ip address add 10.77.${net}.${last}/24 dev ${device}; ip address add fd77:${net}::${last}/64 dev ${device} nodad
   ip link set ${device} up`

beforeAll(async () => {
  for (const name of ['box', 'peer', 'host'] as const) {
    enterOwnNetworkNamespace()
    namespaces[name] = openSync('/proc/thread-self/ns/net', 'r')
  }
  await shell(
    'host',
    `ip link set lo up
    sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
    nft 'table inet t {
      chain f { type filter hook forward priority 0; ct state invalid drop; ct label set ${CLIENT_LABELS.leaves}; }
      chain o { type filter hook output priority 0; ct state invalid drop; }
      chain n { type nat hook postrouting priority srcnat; iifname to-box masquerade random; }; }'`,
  )
  for (const [net, name] of (['box', 'peer'] as const).entries()) {
    const path = `/proc/${process.pid}/fd/${namespaces[name]}`
    await shell(
      'host',
      `ip link add to-${name} type veth peer name eth0 netns ${path}; ${configure(`to-${name}`, net, 1)}`,
    )
    await shell(
      name,
      `${configure('eth0', net, 2)}; ip route add default via 10.77.${net}.1; ip route add default via fd77:${net}::1`,
    )
  }
})
afterAll(() => clients.close())

/** Opens a connection. `errors` resolves when both ends have failed. */
async function open(from: Name, to: Name, host: string, prepare = (socket: Socket) => socket) {
  const server = createServer()
  onTestFinished(() => void server.close())
  await inside(to, () => once(server.listen(80), 'listening'))
  const ends = await inside(from, async () => [
    prepare(connect(80, host)),
    ...((await once(server, 'connection')) as Socket[]),
  ])
  onTestFinished(() => ends.forEach((socket) => socket.destroy()))
  return { errors: Promise.all(ends.map((socket) => once(socket, 'error'))) }
}

it.each<[Name, Name, string, string]>([
  ['box', 'peer', '10.77.1.2', 'other'],
  ['box', 'peer', 'fd77:1::2', 'other'],
  ['host', 'peer', '10.77.1.2', 'other'],
  ['host', 'host', '10.77.1.1', 'here'],
  ['host', 'host', 'fd77:1::1', 'here'],
])('from %s to %s at %s', async (from, to, address, server) => {
  const { errors } = await open(from, to, address)
  expect(await clients.list([ipNumber(address)])).toMatchObject([{ server, isEstablished: true }])
  expect(await clients.end([ipNumber(address)], () => false)).toBe(0)
  expect(await clients.end([ipNumber(address)], () => true)).toBe(1)
  await errors
  expect(await clients.list([ipNumber(address)])).toEqual([])
})

it("a program's connection can be reset without SOCK_DESTROY", async () => {
  const { errors } = await open('host', 'host', '10.77.1.1')
  const connections = new ClientConnections()
  onTestFinished(() => connections.close())
  expect(await resetClients(await connections.list(new Set([ipNumber('10.77.1.1')])))).toBe(1)
  await errors
})

it('a health check is no client', async () => {
  await open('host', 'host', '10.77.1.1', keepLocal)
  expect(await clients.list([ipNumber('10.77.1.1')])).toEqual([])
})
