/** The parts of the Linux host that forwarding needs. Packets wait while this module loads, so it must stay light. */
import { boottimeMs, monotonicMs, threadCpuMs } from '../../../system/linux/libc.ts'
import type { EarlyHost } from '../host.ts'
import { readBootId } from '../links/host-table.ts'
import { linuxFiles, linuxDirectories } from './files.ts'
import { linuxForwarding } from './forwarding.ts'
import { linuxInterfaces } from './interfaces.ts'
import { linuxProcess } from './process.ts'
import { linuxSockets } from './sockets.ts'

/** @throws NodeError E_HOST_FACTS */
export function earlyLinuxHost(): EarlyHost {
  return {
    clock: { boottimeMs, monotonicMs, threadCpuMs },
    bootId: readBootId(),
    files: linuxFiles,
    directories: linuxDirectories,
    interfaces: linuxInterfaces,
    sockets: linuxSockets,
    process: linuxProcess(),
    forwarding: linuxForwarding,
  }
}
