/**
 * Observes where DNAT sends the connections to a local port, whichever tool has written the rules: it sends one packet,
 * and reads the packet's conntrack entry. The packet has a wrong checksum. Conntrack ignores that in the output hook,
 * but the receiving kernel drops the packet, so no server sees it.
 */
import { addWords, fold } from '../../../datapath/packet/checksum.ts'
import { TCP_SYN } from '../../../datapath/packet/ip-view.ts'
import type { ServiceEndpoint } from '../../../datapath/tun/hairpin-device.ts'
import { u16 } from '../../../system/ip/bytes.ts'
import { formatIp, ipBytes, isIpv6Text } from '../../../system/ip/ip-text.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import * as libc from '../../../system/linux/libc.ts'
import { isAddressMissing } from '../../../system/linux/local-address.ts'
import { encodeAttribute, fixedHeader, nestedAttribute as nested, NLM_F_ACK } from '../../../system/linux/netlink.ts'
import { requestAttribute } from '../../../system/linux/netlink-request.ts'
import { CT_DELETE, CT_GET, isTracking } from '../../../system/sockets/conntrack.ts'
import { ADDRESS_BYTES, familyOf, socketAddress } from '../checks/half-open-check.ts'
import { markLocal } from '../checks/local-socket.ts'

/** The discard port, which no client uses. */
const SOURCE_PORT = 9
const NUMBERS = { tcp: PROTOCOL_TCP, udp: PROTOCOL_UDP }
const HEADERS = { tcp: { bytes: 20, checksum: 16 }, udp: { bytes: 8, checksum: 6 } }
/** From <linux/netfilter/nfnetlink_conntrack.h>. The type of a destination follows that of its source. */
const CTA = { original: 1, reply: 2, ip: 1, proto: 2, ipv4Source: 1, ipv6Source: 3, protocol: 1, sourcePort: 2 }

const packet = new libc.NativeMemory(HEADERS.tcp.bytes)

/** @returns the endpoint's own values without DNAT; undefined if the packet cannot be sent */
export async function dnatTarget(endpoint: ServiceEndpoint): Promise<ServiceEndpoint | undefined> {
  const { protocol, address, port } = endpoint
  if (!(await isTracking())) return endpoint
  if (isAddressMissing(address) || !send(endpoint)) return undefined
  const source = isIpv6Text(address) ? CTA.ipv6Source : CTA.ipv4Source
  const ports = [SOURCE_PORT, port].map((one, i) => encodeAttribute(CTA.sourcePort + i, Uint8Array.of(one >> 8, one)))
  const tuple = nested(CTA.original, [
    nested(CTA.ip, [encodeAttribute(source, ipBytes(address)), encodeAttribute(source + 1, ipBytes(address))]),
    nested(CTA.proto, [encodeAttribute(CTA.protocol, Uint8Array.of(NUMBERS[protocol])), ...ports]),
  ])
  const request = { protocol: libc.NETLINK_NETFILTER, flags: NLM_F_ACK, header: fixedHeader(4, familyOf(address)) }
  const [toAddress] = requestAttribute({ ...request, type: CT_GET }, [tuple], [CTA.reply, CTA.ip, source])
  const [toPort] = requestAttribute({ ...request, type: CT_GET }, [tuple], [CTA.reply, CTA.proto, CTA.sourcePort])
  requestAttribute({ ...request, type: CT_DELETE }, [tuple], [])
  return toAddress && toPort ? { protocol, address: formatIp(toAddress), port: u16(toPort, 0) } : endpoint
}

/** Sends a SYN or an empty datagram from the address to itself. */
function send({ protocol, address, port }: ServiceEndpoint): boolean {
  const [{ bytes, checksum }, ip] = [HEADERS[protocol], ipBytes(address)]
  packet.bytes.fill(0)
  packet.view.setUint16(0, SOURCE_PORT)
  packet.view.setUint16(2, port)
  if (protocol === 'tcp') packet.bytes.set([(bytes / 4) << 4, TCP_SYN], 12)
  else packet.view.setUint16(4, bytes)
  const sum = addWords(2 * addWords(0, ip, 0, ip.length) + NUMBERS[protocol] + bytes, packet.bytes, 0, bytes)
  packet.view.setUint16(checksum, fold(sum + 1) === 0xffff ? 2 : 1)
  const fd = libc.socket(familyOf(address), libc.SOCK_RAW | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, NUMBERS[protocol])
  if (fd < 0) return false
  markLocal(fd)
  const own = socketAddress(address, 0)
  const isSent =
    libc.bind(fd, own, ADDRESS_BYTES) === 0 && libc.sendto(fd, packet.address, bytes, 0, own, ADDRESS_BYTES) > 0
  libc.close(fd)
  return isSent
}
