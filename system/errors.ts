/**
 * The error class of system/ and datapath/. It reports operational failures of the host or kernel, with a stable error
 * code, the cause and a remedy. Bugs trigger assertions instead. Malformed packets never throw; they are dropped and
 * counted.
 */

/** The error codes are stable because scripts and the error reference rely on them. */
export type HostErrorCode =
  /** CAP_NET_ADMIN or CAP_NET_RAW is missing. */
  | 'E_NOT_ROOT'
  /** /dev/net/tun is missing or not accessible, or the kernel has no TUN driver. */
  | 'E_NO_TUN'
  | 'E_TOOL_MISSING_IP'
  | 'E_TOOL_MISSING_TC'
  | 'E_TOOL_MISSING_NFT'
  /** Encryption is enabled, but wg(8) is not installed. */
  | 'E_TOOL_MISSING_WG'
  /** Encryption is enabled, but neither kernel WireGuard nor wireguard-go is available. */
  | 'E_TOOL_MISSING_WIREGUARD_GO'
  /** WireGuard is available, but setting it up failed. */
  | 'E_WIREGUARD'
  /** An interface has disappeared or was re-created with a different index. */
  | 'E_INTERFACE_GONE'
  /** A command (ip, tc, nft) failed. The message includes the command's error output. */
  | 'E_HOST_COMMAND'
  /** An IPv6 VIP is configured, but IPv6 is disabled on this host. */
  | 'E_NO_IPV6'
  /** A sysctl cannot be read or written. */
  | 'E_SYSCTL'
  /** The journal of host changes cannot be read or written. */
  | 'E_JOURNAL'
  /** Another program's tc filter uses a priority that is reserved for DPR. */
  | 'E_FILTER_TAKEN'
  /** Another DPR daemon already manages this host's steering filters. */
  | 'E_HOST_BUSY'
  /** The host has the daemon, eBPF programs or journal of a release that this version cannot take over from. */
  | 'E_OLD_RELEASE'
  /** The kernel rejected an eBPF program or lacks a required eBPF feature. */
  | 'E_NO_BPF'
  /** The system's libbpf cannot be loaded. */
  | 'E_NO_LIBBPF'
  /** The guard process cannot be started. */
  | 'E_GUARD'
  /** The host plan contains an invalid interface name, MAC or IP address. */
  | 'E_HOST_PLAN'
  /** A device, socket or system call of the datapath failed. */
  | 'E_ENGINE'
  /** The kernel's TCP sockets cannot be listed. */
  | 'E_SOCKET_TABLE'
  /** The kernel's interfaces and addresses cannot be read. */
  | 'E_LINK_TABLE'

export class HostError extends Error {
  readonly code: HostErrorCode
  /** Remedy for the operator, one or two sentences. */
  readonly remedy: string

  constructor(code: HostErrorCode, message: string, remedy: string, cause?: unknown) {
    super(message, cause === undefined ? undefined : { cause })
    this.name = 'HostError'
    this.code = code
    this.remedy = remedy
  }
}

/** Whether an error only means that eBPF is unavailable. The daemon can still run without eBPF. */
export function isBpfError(error: unknown): error is HostError {
  return error instanceof HostError && (error.code === 'E_NO_BPF' || error.code === 'E_NO_LIBBPF')
}
