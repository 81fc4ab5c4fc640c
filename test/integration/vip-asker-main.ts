/**
 * Asks for an IPv4 and an IPv6 VIP 20 times per second, like a router without a neighbor cache. Each round has its own
 * source address. Usage: `vip-asker-main.ts INTERFACE MAC IPV4 IPV6`. Prints `ROUND` and `ROUND FAMILY MAC` lines.
 */
import { ArpSocket } from '../../datapath/linux/arp-socket.ts'
import { NdSocket } from '../../datapath/linux/nd-socket.ts'
import { ARP_REPLY, parseArp, whoHas } from '../../datapath/packet/arp.ts'
import { parseNd, solicitation } from '../../datapath/packet/nd.ts'
import { formatMac, parseMac, u16 } from '../../system/ip/bytes.ts'
import { parseIpv4, parseIpv6 } from '../../system/ip/ip-text.ts'
import { interfaceIndex } from '../../system/linux/libc.ts'

const SOURCES = { ipv4: parseIpv4('10.200.0.0'), ipv6: 0xa5a5 }
const [name, mac, ipv4, ipv6] = process.argv.slice(2) as [string, string, string, string]
const [arp, nd] = [new ArpSocket(interfaceIndex(name)), new NdSocket(interfaceIndex(name))]
let round = 0

setInterval(() => {
  for (let frame = arp.receive(); frame !== undefined; frame = arp.receive()) {
    const { operation, target, senderMac } = parseArp(frame)!
    if (operation === ARP_REPLY && target >>> 16 === SOURCES.ipv4 >>> 16)
      console.log(`${target & 0xffff} 4 ${formatMac(senderMac)}`)
  }
  for (let frame = nd.receive(); frame !== undefined; frame = nd.receive()) {
    if (u16(frame, 50) === SOURCES.ipv6) console.log(`${u16(frame, 52)} 6 ${formatMac(parseNd(frame)!.mac)}`)
  }
  console.log(`${++round}`)
  const source = parseIpv6(`fe80::${SOURCES.ipv6.toString(16)}:${round.toString(16)}`)
  arp.send(whoHas(parseMac(mac), SOURCES.ipv4 + round, parseIpv4(ipv4)))
  nd.send(solicitation(parseMac(mac), source, parseIpv6(ipv6)!))
}, 50)
