/** Service ports and port ranges as the host sees them, without VIPs or service names. */

export interface NodePort {
  protocol: 'tcp' | 'udp'
  port: number
  /** Last port of a range that starts at `port`. */
  last?: number
}

const PORTS = 65_536
/** Size of the eBPF tables that have one byte per protocol and port. */
export const PORT_TABLE_BYTES = 2 * PORTS

/** Returns the index in an eBPF table of the form [is UDP][port in network byte order]. */
export function portIndex({ protocol, port }: NodePort): number {
  return (protocol === 'udp' ? PORTS : 0) + (((port & 0xff) << 8) | (port >> 8))
}

export function fillPorts(table: Uint8Array, { protocol, port: first, last = first }: NodePort, value: number): void {
  for (let port = first; port <= last; port++) table[portIndex({ protocol, port })] = value
}

/** Splits a range into aligned blocks of at most `sizeMax` ports, a power of two. A mask can match each block. */
export function portPrefixes(
  { port: first, last = first }: NodePort,
  sizeMax = PORTS,
): { port: number; mask: number }[] {
  const prefixes = []
  for (let port = first, size = 1; port <= last; port += size) {
    size = sizeMax
    while (port % size !== 0 || port + size - 1 > last) size /= 2
    prefixes.push({ port, mask: PORTS - size })
  }
  return prefixes
}
