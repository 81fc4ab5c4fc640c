/** Reads the offload settings of an interface, like `ethtool -k`. */
import * as libc from './libc.ts'

const SIOCETHTOOL = 0x8946
const ETHTOOL_GSTRINGS = 0x1b
const ETHTOOL_GFLAGS = 0x25
const ETHTOOL_GFEATURES = 0x3a
const ETH_SS_FEATURES = 4
const ETH_FLAG_LRO = 1 << 15
const FEATURE = 'tx-ipxip4-segmentation'
/** Size of struct ifreq, and the offset of its pointer to the command. */
const IFREQ_BYTES = 40
const IFREQ_DATA = 16
/** struct ethtool_gstrings: command, string set and count, then the names. Linux has 64 features. */
const NAMES_AT = 12
const NAME_BYTES = 32
const FEATURES_MAX = 256
/** struct ethtool_gfeatures: command and count, then one block for every 32 features. */
const BLOCKS_AT = 8
const BLOCK_BYTES = 16
const BLOCK_ACTIVE = 8

const request = new libc.NativeMemory(IFREQ_BYTES)
const command = new libc.NativeMemory(NAMES_AT + FEATURES_MAX * NAME_BYTES)
/** Feature numbers are not part of the kernel's ABI, so the number is looked up by name, once. */
let feature = -1

/** Whether IPIP segmentation offload is active. Returns false if the interface does not exist. */
export function offloadsTunnels(name: string): boolean {
  if (feature < 0 && ethtool(name, ETHTOOL_GSTRINGS, ETH_SS_FEATURES)) {
    feature = Math.floor((Buffer.from(command.bytes).indexOf(`${FEATURE}\0`) - NAMES_AT) / NAME_BYTES)
  }
  if (feature < 0 || !ethtool(name, ETHTOOL_GFEATURES, FEATURES_MAX / 32)) return false
  const active = command.view.getUint32(BLOCKS_AT + (feature >>> 5) * BLOCK_BYTES + BLOCK_ACTIVE, true)
  return ((active >>> (feature & 31)) & 1) === 1
}

/**
 * Whether large receive offload (LRO) is enabled. Packets merged by LRO cannot be split again for forwarding. The
 * kernel disables LRO automatically only if IP forwarding is on.
 * @returns false also if the interface does not exist or does not support the query
 */
export function isLroEnabled(name: string): boolean {
  return ethtool(name, ETHTOOL_GFLAGS, 0) && (command.view.getUint32(4, true) & ETH_FLAG_LRO) !== 0
}

function ethtool(name: string, code: number, argument: number): boolean {
  request.bytes.fill(0).set(new TextEncoder().encode(name).subarray(0, IFREQ_DATA - 1))
  request.view.setBigUint64(IFREQ_DATA, BigInt(command.address), true)
  command.bytes.fill(0)
  command.view.setUint32(0, code, true)
  command.view.setUint32(4, argument, true)
  const fd = libc.socket(libc.AF_INET, libc.SOCK_DGRAM | libc.SOCK_CLOEXEC, 0)
  if (fd < 0) return false
  const isAnswered = libc.ioctl(fd, SIOCETHTOOL, request.address) >= 0
  libc.close(fd)
  return isAnswered
}
