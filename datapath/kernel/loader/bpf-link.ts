/** BPF links, which attach a program until their descriptor is closed. */
import * as libc from '../../../system/linux/libc.ts'

const LINK_CREATE = 28
const ATTRIBUTES_BYTES = 16
const attributes = new libc.NativeMemory(ATTRIBUTES_BYTES)

/**
 * @param path a cgroup or a network namespace
 * @param attachType from `enum bpf_attach_type`
 * @returns the link's descriptor, or the negated errno
 */
export function createLink(programFd: number, path: string, attachType: number): number {
  const target = libc.open(path, libc.O_RDONLY | libc.O_CLOEXEC)
  if (target < 0) return -libc.errno()
  const { view, address } = attributes
  view.setInt32(0, programFd, true)
  view.setInt32(4, target, true)
  view.setUint32(8, attachType, true)
  const link = libc.bpf(LINK_CREATE, address, ATTRIBUTES_BYTES)
  const result = link < 0 ? -libc.errno() : link
  libc.close(target)
  return result
}
