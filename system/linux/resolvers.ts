/** Reads the addresses of this host's DNS resolvers. */
import { readTextOr } from '../files/optional-file.ts'

/** The second file lists the upstream servers of systemd-resolved. */
const FILES = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf']

export function readResolvers(): string[] {
  const lines = FILES.flatMap((file) => [...readTextOr(file).matchAll(/^nameserver\s+(\S+)/gmu)])
  return [...new Set(lines.map((match) => match[1]!))]
}
