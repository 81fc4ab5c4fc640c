/** Filtering of mDNS datagrams before the library decodes them, on a private test socket. */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import makeMdns from 'multicast-dns'
import { expect, test } from 'vitest'
import { filterDatagrams } from '../../../../node/host/mdns/mdns.ts'

test('the library decodes only admitted datagrams', async () => {
  const socket = createSocket('udp4')
  const mdns = makeMdns({ socket, port: 0, multicast: false })
  const heard: string[] = []
  const complaints: Error[] = []
  mdns.on('query', ({ questions = [] }) => heard.push(...questions.map(({ name }) => name)))
  mdns.on('warning', (error: Error) => complaints.push(error))
  const judged: number[] = []
  filterDatagrams(socket, (datagram) => judged.push(datagram.length) > 1)
  socket.bind(0, '127.0.0.1')
  await once(socket, 'listening')
  try {
    const { port } = socket.address()
    const answered = once(mdns, 'query')
    const sender = { port, address: '127.0.0.1' }
    // A datagram that does not decode would cause a warning.
    socket.send(Buffer.alloc(60_000, 0xff), port, '127.0.0.1')
    mdns.query([{ name: 'second.local', type: 'PTR' }], sender)
    await answered
    expect(judged[0]).toBe(60_000)
    expect(heard).toEqual(['second.local'])
    expect(complaints).toEqual([])
  } finally {
    await new Promise<void>((resolve) => mdns.destroy(resolve))
  }
})
