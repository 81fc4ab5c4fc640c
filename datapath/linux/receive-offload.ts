/** Reads whether large receive offload (LRO) is enabled on a NIC, like ethtool(8). */
import * as libc from './libc.ts'

const SIOCETHTOOL = 0x8946
const ETHTOOL_GFLAGS = 0x25
const ETH_FLAG_LRO = 1 << 15
const SOCK_DGRAM = 2
/** Size of struct ifreq, and the offset of its pointer to the command. */
const IFREQ_BYTES = 40
const IFREQ_DATA = 16

/**
 * Whether LRO is enabled on an interface. Packets merged by LRO cannot be split again for forwarding. The kernel
 * disables LRO automatically only if IP forwarding is on.
 * @returns false also if the interface does not exist or does not support the query
 */
export function isLroEnabled(name: string): boolean {
  const request = new libc.NativeMemory(IFREQ_BYTES)
  const command = new libc.NativeMemory(8)
  request.bytes.set(new TextEncoder().encode(name).subarray(0, IFREQ_DATA - 1))
  request.view.setBigUint64(IFREQ_DATA, BigInt(command.address), true)
  command.view.setUint32(0, ETHTOOL_GFLAGS, true)
  const fd = libc.socket(libc.AF_INET, SOCK_DGRAM | libc.SOCK_CLOEXEC, 0)
  if (fd < 0) return false
  const succeeded = libc.ioctl(fd, SIOCETHTOOL, request.address) >= 0
  libc.close(fd)
  return succeeded && (command.view.getUint32(4, true) & ETH_FLAG_LRO) !== 0
}
