/** Service ports and port ranges as the host sees them, without VIPs or service names. */

export interface NodePort {
  protocol: 'tcp' | 'udp'
  port: number
  /** Last port of a range that starts at `port`. */
  last?: number
}

const PORTS = 65_536

/** Splits a range into aligned blocks of at most `sizeMax` ports, a power of two. A mask can match each block. */
export function portPrefixes(
  { port: first, last = first }: Pick<NodePort, 'port' | 'last'>,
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
