/**
 * Sends one packet through a raw IPv4 socket: `node send-raw-main.ts PROTOCOL DESTINATION HEX`. With protocol 255
 * (IPPROTO_RAW), HEX includes the IP header. With any other protocol, the kernel builds the header.
 */
import { addressBytes } from '../../../datapath/kernel/loader/address-map.ts'
import * as libc from '../../../system/linux/libc.ts'

const SOCKADDR_IN_BYTES = 16

const [protocol, destination = '', hex = ''] = process.argv.slice(2)
const packet = Buffer.from(hex, 'hex')
const memory = new libc.NativeMemory(SOCKADDR_IN_BYTES + packet.length)
memory.view.setUint16(0, libc.AF_INET, true)
memory.bytes.set(addressBytes(destination), 4)
memory.bytes.set(packet, SOCKADDR_IN_BYTES)
const fd = libc.socket(libc.AF_INET, libc.SOCK_RAW, Number(protocol))
const sent = libc.sendto(fd, memory.address + SOCKADDR_IN_BYTES, packet.length, 0, memory.address, SOCKADDR_IN_BYTES)
if (sent !== packet.length) throw new Error(libc.describeErrno(libc.errno()))
