import { describe, expect, it } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { readLine } from '../../../system/sockets/socket-reader.ts'
import { SocketList, SocketScope } from '../../../system/sockets/local-sockets.ts'
import { socketTexts } from './socket-lists.ts'

const SCOPE = new SocketScope([parseIpv4('10.1.0.101')], [80])
const REST = '00000000:00000000 00:00000000 00000000     0        0 1 1 0000000000000000 20 4 30 10 -1'

describe('/proc/net/tcp', () => {
  const rows = [
    { name: 'a socket', line: '   0: 6500010A:0050 0900090A:9C40 01', texts: ['10.9.0.9:40000 10.1.0.101:80 1'] },
    {
      name: 'with a long number',
      line: '12345: 6500010A:0050 0900090A:9C40 08',
      texts: ['10.9.0.9:40000 10.1.0.101:80 8'],
    },
    {
      name: 'of a dual-stack server, in tcp6',
      line: '   1: 0000000000000000FFFF00006500010A:0050 0000000000000000FFFF00000900090A:9C40 03',
      texts: ['10.9.0.9:40000 10.1.0.101:80 3'],
    },
    {
      name: 'of IPv6 proper',
      line: '   1: 0120000000000000FFFF00006500010A:0050 0000000000000000FFFF00000900090A:9C40 01',
      texts: [],
    },
    { name: 'listening', line: '   0: 6500010A:0050 00000000:0000 0A', texts: [] },
    { name: 'of another port', line: '   0: 6500010A:0051 0900090A:9C40 01', texts: [] },
    { name: 'the heading', line: '  sl  local_address rem_address   st', texts: [] },
    { name: 'an end', line: '', texts: [] },
  ]
  it.each(rows)('$name', ({ line, texts }) => {
    const list = new SocketList(SCOPE, 0)
    readLine(`${line} ${REST}`, list)
    expect(socketTexts(list.finish())).toEqual(texts)
  })
})
