import { expect, it } from 'vitest'
import { SocketList, SocketScope, TCP_ESTABLISHED } from '../../../system/sockets/local-sockets.ts'

it('a socket list leaves out a port at the addresses where it is not a service port', () => {
  const [VIP, NODE_IP, ALIAS] = [1, 2, 3]
  const isService = (address: number, port: number) => port === 80 || address === VIP
  const scope = new SocketScope([VIP, ALIAS], [22, 80], new Map([[NODE_IP, ALIAS]]), undefined, isService)
  const list = new SocketList(scope.with({ addresses: [], onWire: () => undefined }), 0)
  for (const address of [VIP, NODE_IP]) for (const port of [22, 80, 81]) list.add(9, 0, address, port, TCP_ESTABLISHED)
  const { published, ports } = list.finish()
  expect([...published].map((address, i) => `${address}:${ports[i]}`)).toEqual(['1:22', '1:80', '3:80'])
})
