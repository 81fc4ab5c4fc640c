/** Tests whether this host has an address. bind(2) cannot tell, because it accepts any with `ip_nonlocal_bind`. */
import { constants } from 'node:os'
import { readTextOr } from '../files/optional-file.ts'
import { isIpv6Text, parseIpv4, parseIpv6 } from '../ip/ip-text.ts'
import * as libc from './libc.ts'

const IP_MULTICAST_IF = 32
const IN_ADDR_BYTES = 4

const memory = new libc.NativeMemory(IN_ADDR_BYTES)

/** Whether the address is not local although bind(2) may accept it. False if the kernel cannot be queried. */
export function isAddressMissing(address: string): boolean {
  return isIpv6Text(address) ? isIpv6Missing(address) : isIpv4Missing(address)
}

/** IP_MULTICAST_IF looks up the interface that has the address, and sends nothing. */
function isIpv4Missing(address: string): boolean {
  memory.view.setUint32(0, parseIpv4(address))
  const fd = libc.socket(libc.AF_INET, libc.SOCK_DGRAM | libc.SOCK_CLOEXEC, 0)
  if (fd < 0) return false
  const isMissing =
    libc.setsockopt(fd, libc.IPPROTO_IP, IP_MULTICAST_IF, memory.address, IN_ADDR_BYTES) < 0 &&
    libc.errno() === constants.errno.EADDRNOTAVAIL
  libc.close(fd)
  return isMissing
}

function isIpv6Missing(address: string): boolean {
  // The address list is long on Kubernetes, so it is read only if necessary.
  if (Number(readTextOr('/proc/sys/net/ipv6/ip_nonlocal_bind')) === 0) return false
  const hex = Buffer.from(parseIpv6(address)!).toString('hex')
  return !readTextOr('/proc/net/if_inet6', hex).includes(hex)
}
