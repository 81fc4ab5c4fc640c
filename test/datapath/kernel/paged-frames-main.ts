/**
 * Virtual NICs leave the data after the Ethernet header in pages, where eBPF programs cannot read it directly. This
 * process runs in its own network namespace, writes such frames with tunneled datagrams to a TAP device, and prints as
 * JSON which datagrams reach a socket, per tunnel type.
 */
import { execFileSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createFallbackDecap } from '../../../datapath/kernel/fallback.ts'
import { UdpTunnels } from '../../../datapath/kernel/udp-tunnels.ts'
import * as libc from '../../../system/linux/libc.ts'
import { openTap } from '../../../datapath/tun/tap.ts'
import { ipipPacket, ipPacket, udpPacket } from '../../../lab/harness/packets.ts'

const NAME = 'paged0'
const HOST = '10.1.0.2'
const MEMBER = '10.1.0.1'
const VIP = '10.1.0.101'
const GOSSIP_PORT = 7_600
const SERVICE_PORT = 53
const ETHERNET_BYTES = 14
const VIRTIO_BYTES = 10
/** The driver has pages only for frames that are longer than one. */
const PAYLOAD_BYTES = 5_000
/** Expires only if a frame is lost. */
const WAIT_MS = 120_000

const { fds, mac } = openTap(NAME, { workers: 1, seed: 0 })
for (const command of [
  'link set lo up',
  `link set ${NAME} mtu 9000`,
  `address add ${HOST}/24 dev ${NAME}`,
  `address add ${VIP}/32 dev lo`,
  `route add default dev ${NAME}`,
]) {
  execFileSync('ip', command.split(' '))
}
execFileSync('tc', ['qdisc', 'add', 'dev', NAME, 'clsact'])
const [{ ifindex }] = JSON.parse(execFileSync('ip', ['-json', 'link', 'show', NAME], { encoding: 'utf8' })) as [
  { ifindex: number },
]
const link = { name: NAME, ifindex }
const fallback = createFallbackDecap()
fallback.setMembers([MEMBER])
fallback.setVips([VIP])
fallback.setScreening({ services: [{ protocol: 17, port: SERVICE_PORT, table: 0 }] })
fallback.attach([{ ...link, address: HOST }])
const tunnels = new UdpTunnels({ own: HOST, port: GOSSIP_PORT })
tunnels.setMembers(new Map([[MEMBER, GOSSIP_PORT]]))
tunnels.attach([link], HOST)

const inner = (kind: string): Uint8Array =>
  udpPacket({
    source: '192.0.2.9',
    destination: VIP,
    destinationPort: SERVICE_PORT,
    payload: Buffer.from(kind.padEnd(PAYLOAD_BYTES)),
  })
const outer = { source: MEMBER, destination: HOST }
const FRAMES = {
  ipip: () => ipipPacket(outer, inner('ipip')),
  udp: () => {
    const datagram = udpPacket({ ...outer, destinationPort: GOSSIP_PORT, payload: inner('udp'), checksum: 0 })
    return ipPacket({ ...outer, protocol: 17 }, datagram.subarray(20))
  },
}

/** Writes an Ethernet frame of which the kernel keeps the first bytes by themselves, and the rest in pages. */
function write(packet: Uint8Array): void {
  const memory = new libc.NativeMemory(VIRTIO_BYTES + ETHERNET_BYTES + packet.length)
  // hdr_len of struct virtio_net_hdr
  memory.view.setUint16(2, ETHERNET_BYTES, true)
  memory.bytes.set([...mac, 2, 0, 0, 0, 0, 1, 8, 0], VIRTIO_BYTES)
  memory.bytes.set(packet, VIRTIO_BYTES + ETHERNET_BYTES)
  const written = libc.write(fds[0]!, memory.address, memory.bytes.length)
  if (written !== memory.bytes.length) throw new Error(libc.describeErrno(libc.errno()))
}

const socket = createSocket('udp4').bind(SERVICE_PORT, VIP)
await once(socket, 'listening')
const heard: string[] = []
socket.on('message', (bytes) => {
  heard.push(bytes.toString().trimEnd())
  if (heard.length === Object.keys(FRAMES).length) end()
})
for (const packetOf of Object.values(FRAMES)) write(packetOf())
const timer = setTimeout(end, WAIT_MS)

function end(): void {
  clearTimeout(timer)
  console.log(JSON.stringify(heard))
  process.exit()
}
