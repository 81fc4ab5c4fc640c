/**
 * Tests, in a temporary network namespace, all kernel features that the daemon needs: the TUN device, clsact, the
 * steering filters, the nftables tables and the eBPF classifiers. This is more reliable than reading the kernel config,
 * because modules may be missing and containers may forbid features that the kernel supports.
 *
 * The test may cause the kernel to load the same modules as a running daemon would.
 */
import { HostError, isBpfError } from '../../system/errors.ts'
import * as libc from '../../system/linux/libc.ts'
import { openTap } from '../tun/tap.ts'
import { BypassProgram } from '../kernel/bypass.ts'
import { runBatch, type Commands } from '../../system/linux/command.ts'
import { createFallbackDecap } from '../kernel/fallback.ts'
import { clampTables, resetTables } from './nft.ts'
import { addLine, wantedFilters } from '../linux/tc.ts'

const DEVICE = 'dpr0'
/** The namespace's only interface, whose MAC is all zeros. */
const LOOPBACK = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00' }
/** Documentation addresses (RFC 5737). */
const NODE_ADDRESS = '192.0.2.1'
const VIP = '192.0.2.101'

export interface DryRun {
  /** Error that would prevent the daemon from starting. */
  failure?: HostError
  /** Why the kernel rejected the eBPF classifiers. The daemon can run without them. */
  refusal?: string
}

/**
 * Tests the kernel features that the daemon needs.
 * @param workers number of TUN workers
 * @throws HostError E_NOT_ROOT if a network namespace cannot be created
 */
export function dryRun(commands: Commands, workers: number): Promise<DryRun> {
  return inTemporaryNamespace(async () => {
    try {
      using _device = libc.closing(...openDevice(workers))
      await commands.run('ip', ['link', 'set', 'dev', LOOPBACK.name, 'up'])
      const filters = wantedFilters(LOOPBACK, [NODE_ADDRESS], [VIP])
      await runBatch(commands, 'tc', [
        `qdisc add dev ${LOOPBACK.name} clsact`,
        ...filters.map((steered) => addLine(LOOPBACK.name, steered, DEVICE)),
      ])
      const guarding = { addresses: [VIP], interfaces: [LOOPBACK.name] }
      const clamps = [{ address: VIP, mss: 1_400 }]
      await commands.run('nft', ['-f', '-'], clampTables(clamps) + resetTables(guarding))
      const refusal = classifierLoadError()
      return refusal === undefined ? {} : { refusal }
    } catch (error) {
      if (error instanceof HostError) return { failure: error }
      throw error
    }
  })
}

/**
 * Opens the device as the datapath does. Falls back to one worker if the kernel cannot distribute clients across
 * queues.
 */
function openDevice(workers: number): number[] {
  try {
    return openTap(DEVICE, { seed: 0, workers }).fds
  } catch (error) {
    if (workers === 1 || !isBpfError(error)) throw error
    return openDevice(1)
  }
}

function classifierLoadError(): string | undefined {
  const bypass = new BypassProgram(true, { warn: () => undefined })
  const isTaken = bypass.open().bypass !== undefined
  const { reason } = bypass.status()
  bypass.close()
  if (!isTaken) return reason
  const fallback = createFallbackDecap()
  try {
    fallback.attach([{ ...LOOPBACK, address: NODE_ADDRESS }])
    fallback.detach()
    return undefined
  } catch (error) {
    return error instanceof Error ? error.message.split('\n', 1)[0] : String(error)
  }
}

/**
 * Runs `act` in a private network namespace that contains only `lo`. The namespace and its contents are removed
 * afterwards.
 *
 * Only the calling thread enters the namespace. Its synchronous calls (system calls, reads of /proc) and its child
 * processes use the new namespace. Work on Node's thread pool, such as node:fs/promises, stays in the original
 * namespace. Nothing else may run on this thread until `act` has finished.
 * @throws HostError E_NOT_ROOT if the namespace cannot be created; any error thrown by `act`
 */
export async function inTemporaryNamespace<T>(act: () => Promise<T>): Promise<T> {
  const originalNamespace = libc.open('/proc/thread-self/ns/net', libc.O_RDONLY | libc.O_CLOEXEC)
  if (originalNamespace < 0 || libc.unshare(libc.CLONE_NEWNET) < 0) {
    const why = libc.describeErrno(libc.errno())
    if (originalNamespace >= 0) libc.close(originalNamespace)
    throw new HostError(
      'E_NOT_ROOT',
      `cannot create a network namespace for the kernel feature test: ${why}`,
      'Run the command with CAP_SYS_ADMIN.',
    )
  }
  try {
    return await act()
  } finally {
    libc.setns(originalNamespace, libc.CLONE_NEWNET)
    libc.close(originalNamespace)
  }
}
