/** Lists of sockets written as text: "10.9.0.9:40000 80 established". */
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import {
  SocketList,
  SocketScope,
  TCP_CLOSE_WAIT,
  TCP_ESTABLISHED,
  TCP_FIN_WAIT2,
  TCP_SYN_RECV,
  type LocalSockets,
} from '../../../system/sockets/local-sockets.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import { familyInUse, ipv6Of } from '../../../lab/harness/packets.ts'

export const SOCKET_STATES = {
  established: TCP_ESTABLISHED,
  handshake: TCP_SYN_RECV,
  'server closed': TCP_FIN_WAIT2,
  'client closed': TCP_CLOSE_WAIT,
} as const

export interface SocketSpec {
  client?: string
  port: number
  state?: keyof typeof SOCKET_STATES
}

/** Number of an address in the family in use (packets.ts). */
function numberOf(address: string): number {
  return familyInUse() === 4 ? parseIpv4(address) : ipv6Number(ipv6Of(address), 0)
}

/** Sockets on one VIP, port 80. */
export function socketsOn(vip: string, specs: readonly SocketSpec[], takenMs: number): LocalSockets {
  const list = new SocketList(new SocketScope([numberOf(vip)], [80]), takenMs)
  for (const { client = '10.9.0.9', port, state = 'established' } of specs) {
    list.add(numberOf(client), port, numberOf(vip), 80, SOCKET_STATES[state])
  }
  return list.finish()
}

const [SERVICE_ADDRESS, NODE_IP] = ['10.1.0.101', '203.0.113.7']
export const CHECK_SOURCES = [
  ['the service address', SERVICE_ADDRESS],
  ['the node IP', NODE_IP],
  ['the hairpin device', '169.254.77.82'],
] as const

/** The sockets of a health check from port 1 and of a client from port 2. The service address is the node IP's alias. */
export function socketsWithCheck(source: string): LocalSockets {
  const [alias, nodeIp] = [parseIpv4(SERVICE_ADDRESS), parseIpv4(NODE_IP)]
  const list = new SocketList(new SocketScope([alias], [80], new Map([[nodeIp, alias]])), 0)
  list.add(parseIpv4(source), 1, nodeIp, 80, TCP_ESTABLISHED)
  list.add(parseIpv4('10.9.0.9'), 2, nodeIp, 80, TCP_ESTABLISHED)
  return list.finish()
}

/** Sockets as text, "10.9.0.9:40000 10.1.0.101:80 1": the last number is the kernel's state. */
export function socketTexts({ client, vip, ports, state }: LocalSockets): string[] {
  return Array.from(client, (address, i) => {
    const ends = [`${formatIpv4(address)}:${ports[i]! >>> 16}`, `${formatIpv4(vip[i]!)}:${ports[i]! & 0xffff}`]
    return [...ends, state[i]].join(' ')
  })
}
