/**
 * Answers ARP requests on behalf of the host to which a VIP is assigned, dead or not, as cloud networks do. Run
 * `node arp-responder-main.ts DIRECTORY` in the router's namespace. The directory has one file per VIP, which is named
 * after the VIP and contains the host's MAC address.
 */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import koffi from 'koffi'

const AF_PACKET = 17
const SOCK_DGRAM = 2
/** The EtherType of ARP in network byte order, on a little-endian machine. */
const ETH_P_ARP = 0x0608
const ARP_BYTES = 28
const SOCKADDR_LL_BYTES = 20
const [REQUEST, REPLY] = [1, 2]

const libc = koffi.load('libc.so.6')
const socket = libc.func('int socket(int, int, int)')
const recvfrom = libc.func('long recvfrom(int, void *, size_t, int, void *, void *)')
const sendto = libc.func('long sendto(int, void *, size_t, int, void *, uint)')

const descriptor = socket(AF_PACKET, SOCK_DGRAM, ETH_P_ARP) as number
if (descriptor < 0) throw new Error('cannot open a packet socket')
const request = Buffer.alloc(ARP_BYTES)
const sender = Buffer.alloc(SOCKADDR_LL_BYTES)
for (;;) {
  const length = recvfrom(descriptor, request, ARP_BYTES, 0, sender, Uint32Array.of(SOCKADDR_LL_BYTES)) as number
  if (length < ARP_BYTES || request[7] !== REQUEST) continue
  const target = request.subarray(24, 28)
  const file = join(process.argv[2]!, target.join('.'))
  if (!existsSync(file)) continue
  const mac = Buffer.from(readFileSync(file, 'utf8').trim().replaceAll(':', ''), 'hex')
  if (mac.equals(request.subarray(8, 14))) continue
  const reply = Buffer.concat([request.subarray(0, 7), Buffer.of(REPLY), mac, target, request.subarray(8, 18)])
  sendto(descriptor, reply, reply.length, 0, sender, SOCKADDR_LL_BYTES)
}
