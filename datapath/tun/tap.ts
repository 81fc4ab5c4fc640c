/**
 * Creates the device to which the steering filters redirect frames. It is a TAP, so that source MACs are visible, with
 * IFF_VNET_HDR, so that GSO packets of up to 64 KB pass unsegmented (Linux, Documentation/networking/tuntap.rst).
 */
import { writeFileSync } from 'node:fs'
import { HostError } from '../../system/errors.ts'
import { loadQueueProgram, type QueueChoice } from '../kernel/queue.ts'
import * as libc from '../../system/linux/libc.ts'

const TUNSETIFF = 0x400454ca
const TUNSETOFFLOAD = 0x400454d0
const TUNSETSTEERINGEBPF = 0x800454e0
const SIOCGIFFLAGS = 0x8913
const SIOCSIFFLAGS = 0x8914
const SIOCGIFHWADDR = 0x8927
const SIOCSIFHWADDR = 0x8924
const SIOCSIFTXQLEN = 0x8943
const IFF_TUN = 0x0001
const IFF_TAP = 0x0002
const IFF_MULTI_QUEUE = 0x0100
const IFF_NO_PI = 0x1000
const IFF_VNET_HDR = 0x4000
/** Fail instead of attaching to an existing persistent device (`ip tuntap add`), which belongs to another program. */
const IFF_TUN_EXCL = 0x8000
const IFF_UP = 1
/**
 * Offloads that the reader handles: checksums and TCP segmentation (IPv4 and IPv6, with ECN). UDP segmentation
 * (TUN_F_USO4) is off, so the kernel splits UDP GSO packets into datagrams that fit a tunnel.
 */
const TUN_F_CSUM_TSO = 1 | 2 | 4 | 8
const EACCES = 13
const EBUSY = 16
const IFREQ_BYTES = 128
/** Length of the Ethernet header, which the queue selection program skips to find the client address. */
const ETHERNET_BYTES = 14
const IFREQ_DATA = 16
/**
 * Length of each device queue. The driver's default of 500 frames overflows within 10 ms during a garbage collection
 * pause.
 */
export const QUEUE_FRAMES = 4_096

export interface Tap {
  /** One descriptor per queue. */
  fds: number[]
  mac: Uint8Array
}

/**
 * Creates the device and brings it up with IPv6 disabled. With several workers it has one queue per worker, and an eBPF
 * program selects the queue with the same hash as `workerOf`.
 * @throws HostError E_NO_TUN, E_NOT_ROOT, E_ENGINE (name in use), E_NO_BPF or E_NO_LIBBPF (queue selection
 * unavailable)
 */
export function openTap(name: string, choice: QueueChoice): Tap {
  // The device holds its own reference to the program.
  using object = choice.workers > 1 ? loadQueueProgram(choice, ETHERNET_BYTES) : undefined
  const fds: number[] = []
  try {
    for (let i = 0; i < choice.workers; i++) fds.push(openQueue(name, i, choice.workers > 1))
    if (object !== undefined) pickQueuesBy(object.programs.dpr_queue, fds[0]!)
    return { fds, mac: bringUp(name, fds[0]!) }
  } catch (error) {
    for (const fd of fds) libc.close(fd)
    throw error
  }
}

/**
 * Creates a non-blocking layer 3 TUN device. The device is left down.
 * @param pattern device name; the kernel replaces %d with a number
 * @throws HostError E_NO_TUN, E_NOT_ROOT
 */
export function openTun(pattern: string): { fd: number; name: string } {
  const fd = openDevice(pattern, IFF_TUN | IFF_NO_PI)
  return { fd, name: new TextDecoder().decode(request.subarray(0, request.indexOf(0))) }
}

const { bytes: request, view, address } = new libc.NativeMemory(IFREQ_BYTES)

function prepare(name: string): void {
  request.fill(0)
  request.set(new TextEncoder().encode(name), 0)
}

/** Opens one queue of the device. Opening the first queue creates the device. */
function openQueue(name: string, index: number, multiple: boolean): number {
  const flags = (multiple ? IFF_MULTI_QUEUE : 0) | (index === 0 ? IFF_TUN_EXCL : 0)
  return openDevice(name, IFF_TAP | IFF_NO_PI | IFF_VNET_HDR | flags)
}

function openDevice(name: string, flags: number): number {
  const fd = libc.open('/dev/net/tun', libc.O_RDWR | libc.O_NONBLOCK | libc.O_CLOEXEC)
  if (fd < 0) throw tunError(name, libc.errno())
  prepare(name)
  view.setUint16(IFREQ_DATA, flags, true)
  if (libc.ioctl(fd, TUNSETIFF, address) >= 0) return fd
  const code = libc.errno()
  libc.close(fd)
  throw tunError(name, code)
}

function pickQueuesBy(program: number, fd: number): void {
  view.setInt32(0, program, true)
  if (libc.ioctl(fd, TUNSETSTEERINGEBPF, address) >= 0) return
  throw new HostError(
    'E_NO_BPF',
    `the TUN/TAP driver rejected the eBPF queue selection program: ${libc.describeErrno(libc.errno())}`,
    'Use Linux 4.16 or later, or `datapath.workers: 1`.',
  )
}

function bringUp(name: string, fd: number): Uint8Array {
  const check = (result: number): void => {
    if (result < 0) throw tunError(name, libc.errno())
  }
  check(libc.ioctl(fd, TUNSETOFFLOAD, TUN_F_CSUM_TSO))
  prepare(name)
  check(libc.ioctl(fd, SIOCGIFHWADDR, address))
  const mac = request.slice(IFREQ_DATA + 2, IFREQ_DATA + 8)
  // Set the MAC explicitly to its current value. Otherwise udev would soon replace it (systemd.link,
  // MACAddressPolicy=persistent), and the datapath would address its frames to the wrong MAC.
  check(libc.ioctl(fd, SIOCSIFHWADDR, address))
  disableIpv6(name)
  const control = libc.socket(libc.AF_INET, 2 | libc.SOCK_CLOEXEC, 0)
  check(control)
  using _control = libc.closing(control)
  prepare(name)
  view.setInt32(IFREQ_DATA, QUEUE_FRAMES, true)
  check(libc.ioctl(control, SIOCSIFTXQLEN, address))
  prepare(name)
  check(libc.ioctl(control, SIOCGIFFLAGS, address))
  request[IFREQ_DATA] = request[IFREQ_DATA]! | IFF_UP
  check(libc.ioctl(control, SIOCSIFFLAGS, address))
  return mac
}

/** Disables IPv6 before the device goes up, so that the kernel sends no router solicitations to it. */
function disableIpv6(name: string): void {
  try {
    writeFileSync(`/proc/sys/net/ipv6/conf/${name}/disable_ipv6`, '1')
  } catch {
    // The file does not exist on a kernel without IPv6.
  }
}

function tunError(name: string, code: number): HostError {
  const what = libc.describeErrno(code)
  if (code === libc.EPERM || code === EACCES) {
    return new HostError(
      'E_NOT_ROOT',
      `creating the device ${name} is not permitted: ${what}`,
      'Run as root, or with the capabilities CAP_NET_ADMIN and CAP_NET_RAW.',
    )
  }
  if (code === EBUSY) {
    return new HostError(
      'E_ENGINE',
      `a device named ${name} already exists on this host`,
      'Stop the program that created it, or set another name in datapath.device.',
    )
  }
  return new HostError(
    'E_NO_TUN',
    `cannot create the device ${name} through /dev/net/tun: ${what}`,
    'Load the driver (modprobe tun), or create the device node (mknod /dev/net/tun c 10 200).',
  )
}
