import { expect, it } from 'vitest'
import { hideCheckConnection, SocketList, SocketScope, TCP_ESTABLISHED } from '../../../system/sockets/local-sockets.ts'

it('a socket list leaves out a port at the addresses where it is not a service port', () => {
  const [VIP, NODE_IP, ALIAS] = [1, 2, 3]
  const isService = (address: number, port: number) => port === 80 || address === VIP
  const scope = new SocketScope([VIP, ALIAS], [22, 80], new Map([[NODE_IP, ALIAS]]), undefined, isService)
  const list = new SocketList(scope.with({ addresses: [], onWire: () => undefined }), 0)
  for (const address of [VIP, NODE_IP]) for (const port of [22, 80, 81]) list.add(9, 0, address, port, TCP_ESTABLISHED)
  const { vip, ports } = list.finish()
  expect([...vip].map((address, i) => `${address}:${ports[i]}`)).toEqual(['1:22', '1:80', '3:80'])
})

it("a socket list leaves out a health check's kept connection, but no other local client", () => {
  const list = new SocketList(new SocketScope([1], [443]), 0)
  const show = hideCheckConnection('0.0.0.1', 7, 443)
  for (const port of [7, 8]) list.add(1, port, 1, 443, TCP_ESTABLISHED)
  show()
  list.add(1, 7, 1, 443, TCP_ESTABLISHED)
  expect([...list.finish().ports].map((ports) => ports >>> 16)).toEqual([8, 7])
})
