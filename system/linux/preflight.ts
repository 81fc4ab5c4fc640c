/**
 * Preflight checks that run before the host is changed: capabilities, the TUN/TAP driver and required commands. Each
 * failure has its own error code and remedy.
 */
import { open, readFile } from 'node:fs/promises'
import { HostError } from '../errors.ts'
import type { Commands } from './command.ts'

/** Bit numbers from <linux/capability.h>. */
const CAPABILITIES = {
  CAP_NET_ADMIN: 12n,
  CAP_NET_RAW: 13n,
  CAP_SYS_ADMIN: 21n,
  CAP_SYS_NICE: 23n,
  CAP_PERFMON: 38n,
  CAP_BPF: 39n,
} as const

export type Capability = keyof typeof CAPABILITIES

/** Required capabilities: NET_ADMIN to configure the host, NET_RAW for the datapath's packet sockets. */
const NEEDED: readonly Capability[] = ['CAP_NET_ADMIN', 'CAP_NET_RAW']

/** Checks the host without changing it. @throws HostError E_NOT_ROOT, E_TOOL_MISSING_* or E_NO_TUN */
export async function checkHost(commands: Commands): Promise<void> {
  const lack = (await checkCapabilities()) ?? (await commands.missing())[0] ?? (await checkTunDevice())
  if (lack !== undefined) throw lack
}

export async function checkCapabilities(): Promise<HostError | undefined> {
  const missing = missingCapabilities(await readOwnStatus(), process.geteuid?.() === 0)
  if (missing.length === 0) return undefined
  return new HostError(
    'E_NOT_ROOT',
    `this process lacks ${missing.join(' and ')}`,
    'Run it as root, or give its systemd unit AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW; a container needs ' +
      'both with --cap-add.',
  )
}

export async function checkTunDevice(): Promise<HostError | undefined> {
  try {
    await (await open('/dev/net/tun', 'r+')).close()
    return undefined
  } catch (error) {
    return new HostError(
      'E_NO_TUN',
      `cannot open /dev/net/tun: ${String(error)}`,
      'Load the driver (modprobe tun); a container needs --device /dev/net/tun.',
      error,
    )
  }
}

export function readOwnStatus(): Promise<string> {
  return readFile('/proc/self/status', 'utf8')
}

/**
 * Returns the capabilities that a process lacks, based on its /proc/PID/status. A non-root process also needs them in
 * its ambient set, because its child processes (ip, tc, nft) inherit only that set.
 */
export function missingCapabilities(
  status: string,
  isRoot: boolean,
  wanted: readonly Capability[] = NEEDED,
): Capability[] {
  const set = (field: string) => BigInt(`0x${new RegExp(`^${field}:\\s*([0-9a-f]+)$`, 'm').exec(status)?.[1] ?? '0'}`)
  const held = isRoot ? set('CapEff') : set('CapEff') & set('CapAmb')
  return wanted.filter((name) => ((held >> CAPABILITIES[name]) & 1n) === 0n)
}
