/**
 * System calls for the datapath, made through an FFI (koffi) so that no native addon is needed.
 *
 * Buffers are passed as plain numbers (a double holds addresses below 2^47 exactly), so a call allocates nothing. Use
 * only `NativeMemory` buffers, because an address does not protect a buffer from garbage collection. Open every
 * descriptor close-on-exec, so that the guard process does not inherit a device and keep it alive.
 */
import { arch } from 'node:os'
import { close as closeAsync } from 'node:fs'
import koffi from 'koffi'

const libc = koffi.load('libc.so.6')

/** System call number of bpf(2). It is -1 (invalid) on unsupported architectures. */
export const BPF_SYSCALL = { x64: 321, arm64: 280 }[arch() as string] ?? -1

/** Kernel ABI constants (x86-64 and arm64). */
export const O_RDONLY = 0
export const O_RDWR = 2
export const O_NONBLOCK = 0o4000
export const O_CLOEXEC = 0o2000000
export const EPERM = 1
export const ENOENT = 2
export const EINTR = 4
export const EAGAIN = 11
export const ENOMEM = 12
export const ENETDOWN = 100
export const ENOBUFS = 105
export const POLLIN = 1
export const AF_UNIX = 1
export const AF_INET = 2
export const AF_INET6 = 10
export const AF_NETLINK = 16
export const AF_PACKET = 17
const SOCK_STREAM = 1
export const SOCK_DGRAM = 2
export const SOCK_RAW = 3
export const SOCK_NONBLOCK = 0o4000
export const SOCK_CLOEXEC = 0o2000000
export const IPPROTO_IP = 0
export const IPPROTO_IPV6 = 41
export const IPPROTO_RAW = 255
export const NETLINK_ROUTE = 0
export const NETLINK_SOCK_DIAG = 4
export const NETLINK_NETFILTER = 12
export const SOL_SOCKET = 1
export const SOL_PACKET = 263
export const SO_PRIORITY = 12
export const SO_RCVTIMEO = 20
export const SO_ATTACH_FILTER = 26
export const SO_SNDBUFFORCE = 32
export const SO_MARK = 36
export const PACKET_VNET_HDR = 15
export const MSG_TRUNC = 0x20
export const MSG_DONTWAIT = 0x40
export const MSG_WAITFORONE = 0x10000
export const CLONE_NEWNET = 0x4000_0000
const CLOCK_MONOTONIC = 1
const CLOCK_THREAD_CPUTIME_ID = 3
const CLOCK_BOOTTIME = 7

type Call<A extends number[]> = (...args: A) => number

export const open: (path: string, flags: number) => number = libc.func('open', 'int', ['str', 'int'])
export const close: Call<[fd: number]> = libc.func('close', 'int', ['int'])
export const read: Call<[fd: number, buffer: number, bytes: number]> = libc.func('read', 'int', [
  'int',
  'uintptr_t',
  'size_t',
])
export const write: Call<[fd: number, buffer: number, bytes: number]> = libc.func('write', 'int', [
  'int',
  'uintptr_t',
  'size_t',
])
/** ioctl(2). `argument` is the address of a buffer, or a plain integer for requests that take one. */
export const ioctl: Call<[fd: number, request: number, argument: number]> = libc.func('ioctl', 'int', [
  'int',
  'ulong',
  'uintptr_t',
])
export const poll: Call<[fds: number, count: number, timeoutMs: number]> = libc.func('poll', 'int', [
  'uintptr_t',
  'ulong',
  'int',
])
export const socket: Call<[domain: number, type: number, protocol: number]> = libc.func('socket', 'int', [
  'int',
  'int',
  'int',
])
export const bind: Call<[fd: number, address: number, bytes: number]> = libc.func('bind', 'int', [
  'int',
  'uintptr_t',
  'uint32',
])
export const connect: Call<[fd: number, address: number, bytes: number]> = libc.func('connect', 'int', [
  'int',
  'uintptr_t',
  'uint32',
])
export const setsockopt: Call<[fd: number, level: number, name: number, value: number, bytes: number]> = libc.func(
  'setsockopt',
  'int',
  ['int', 'int', 'int', 'uintptr_t', 'uint32'],
)
export const recvfrom: Call<
  [fd: number, buffer: number, bytes: number, flags: number, address: number, addressBytes: number]
> = libc.func('recvfrom', 'int', ['int', 'uintptr_t', 'size_t', 'int', 'uintptr_t', 'uintptr_t'])
export const sendto: Call<
  [fd: number, buffer: number, bytes: number, flags: number, address: number, addressBytes: number]
> = libc.func('sendto', 'int', ['int', 'uintptr_t', 'size_t', 'int', 'uintptr_t', 'uint32'])
const sendFunction = libc.func('send', 'int', ['int', 'uintptr_t', 'size_t', 'int'])
export const send: Call<[fd: number, buffer: number, bytes: number, flags: number]> = sendFunction
export const sendmmsg: Call<[fd: number, messages: number, count: number, flags: number]> = libc.func(
  'sendmmsg',
  'int',
  ['int', 'uintptr_t', 'uint32', 'int'],
)
const recvmmsgFunction = libc.func('recvmmsg', 'int', ['int', 'uintptr_t', 'uint32', 'int', 'uintptr_t'])
export const madvise: Call<[address: number, bytes: number, advice: number]> = libc.func('madvise', 'int', [
  'uintptr_t',
  'size_t',
  'int',
])
export const unshare: Call<[flags: number]> = libc.func('unshare', 'int', ['int'])
export const setns: Call<[fd: number, type: number]> = libc.func('setns', 'int', ['int', 'int'])
export const eventfd: Call<[initial: number, flags: number]> = libc.func('eventfd', 'int', ['uint32', 'int'])
const syscall: Call<[number: number, command: number, attributes: number, bytes: number]> = libc.func(
  'syscall',
  'long',
  ['long', 'int', 'uintptr_t', 'uint32'],
)
/** Returns an interface's index, or 0 if the interface does not exist. */
export const interfaceIndex: (name: string) => number = libc.func('if_nametoindex', 'uint32', ['str'])
const clockGettime: Call<[clock: number, timespec: number]> = libc.func('clock_gettime', 'int', ['int', 'uintptr_t'])
const timerfdCreate: Call<[clock: number, flags: number]> = libc.func('timerfd_create', 'int', ['int', 'int'])
const timerfdSettime: Call<[fd: number, flags: number, value: number, old: number]> = libc.func(
  'timerfd_settime',
  'int',
  ['int', 'int', 'uintptr_t', 'uintptr_t'],
)
const mallocTrim: Call<[padBytes: number]> = libc.func('malloc_trim', 'int', ['size_t'])
const strerror: (errno: number) => string = libc.func('strerror', 'str', ['int'])

/**
 * bpf(2), which libc does not wrap. `attributes` is the address of a bpf_attr. The caller must keep that buffer, and
 * every buffer that it points to, from being garbage collected.
 */
export function bpf(command: number, attributes: number, bytes: number): number {
  return syscall(BPF_SYSCALL, command, attributes, bytes)
}

/**
 * Runs send(2) on the thread pool, for calls that take milliseconds and would block the event loop. The failure reason
 * is not available, because errno is thread-local.
 */
export function sendInPool(fd: number, buffer: number, bytes: number, flags: number): Promise<number> {
  return new Promise((resolve, reject) => sendFunction.async(fd, buffer, bytes, flags, settle(resolve, reject)))
}

/** Runs recvmmsg(2) on the thread pool. `messages` is the address of an array of `count` mmsghdr structs. */
export function recvmmsgInPool(fd: number, messages: number, count: number, flags: number): Promise<number> {
  return new Promise((resolve, reject) =>
    recvmmsgFunction.async(fd, messages, count, flags, 0, settle(resolve, reject)),
  )
}

/** For `using`: closes the descriptors at the end of the scope. */
export function closing(...fds: number[]): Disposable {
  return { [Symbol.dispose]: () => fds.forEach((fd) => close(fd)) }
}

/** Runs close(2) on the thread pool. Closing a packet socket waits for an RCU grace period, about 10 to 20 ms. */
export function closeInPool(fd: number): void {
  closeAsync(fd, () => undefined)
}

function settle(resolve: (result: number) => void, reject: (error: Error) => void) {
  return (error: Error | null, result: number): void => (error === null ? resolve(result) : reject(error))
}

/** Returns the free pages of the C heap to the kernel. Takes a few milliseconds. */
export function trimHeap(): void {
  mallocTrim(0)
}

/** errno of the calling thread's last failed call. */
export function errno(): number {
  return koffi.errno()
}

export function describeErrno(code: number): string {
  return strerror(code)
}

/** Minimum size of a buffer with a stable address. V8 keeps smaller buffers on its heap and may move them. */
const UNMOVED_BYTES_MIN = 128
/** References that keep native buffers from being garbage collected while their addresses are in use. */
const kept: ArrayBuffer[] = []

/**
 * A buffer whose address can be passed to the kernel. It never moves and is not freed until its thread exits, so
 * allocate one per purpose and reuse it.
 */
export class NativeMemory {
  readonly bytes: Uint8Array<ArrayBuffer>
  readonly view: DataView
  readonly address: number

  constructor(size: number) {
    const buffer = new ArrayBuffer(Math.max(size, UNMOVED_BYTES_MIN))
    kept.push(buffer)
    this.bytes = new Uint8Array(buffer)
    this.view = new DataView(buffer)
    this.address = Number(koffi.address(buffer))
  }
}

/** The calls of the packet path. Their address arguments point into buffers from `allocate`. */
export interface PacketCalls {
  readonly allocate: (size: number) => NativeMemory
  readonly read: typeof read
  readonly write: typeof write
  readonly sendmmsg: typeof sendmmsg
  readonly errno: typeof errno
}

export const PACKET_CALLS: PacketCalls = { allocate: (size) => new NativeMemory(size), read, write, sendmmsg, errno }

const option = new NativeMemory(4)

/** setsockopt(2) for an option of type int. @returns 0, or -1 with errno set */
export function setIntOption(fd: number, level: number, name: number, value: number): number {
  option.view.setInt32(0, value, true)
  return setsockopt(fd, level, name, option.address, 4)
}

const socketpair = libc.func('int socketpair(int, int, int, _Out_ int *)')

/** Returns two connected Unix stream sockets, or undefined if the process is out of descriptors. */
export function socketPair(): [number, number] | undefined {
  const ends: [number, number] = [-1, -1]
  return socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) === 0 ? ends : undefined
}

const itimerspec = new NativeMemory(32)

/** Creates a timerfd, whose reads block until it expires. @returns the descriptor, or -1 with errno set */
export function createTimer(): number {
  return timerfdCreate(CLOCK_MONOTONIC, O_CLOEXEC)
}

/** Makes a timerfd expire once, after a whole number of seconds. */
export function setTimer(fd: number, seconds: number): void {
  itimerspec.view.setUint32(16, seconds, true)
  timerfdSettime(fd, 0, itimerspec.address, 0)
}

const timespec = new NativeMemory(16)

/** CLOCK_BOOTTIME in ms: monotonic, counts suspended time, the same for every process and thread of the host. */
export function boottimeMs(): number {
  return clockMs(CLOCK_BOOTTIME)
}

/** CLOCK_MONOTONIC in ms. It does not advance while the host is suspended. */
export function monotonicMs(): number {
  return clockMs(CLOCK_MONOTONIC)
}

/**
 * CPU time of the calling thread in ms. getrusage and `process.threadCpuUsage` are too coarse: they are updated only on
 * a scheduler tick, every 4 ms.
 */
export function threadCpuMs(): number {
  return clockMs(CLOCK_THREAD_CPUTIME_ID)
}

function clockMs(clock: number): number {
  clockGettime(clock, timespec.address)
  const { view } = timespec
  const seconds = view.getUint32(0, true) + view.getInt32(4, true) * 0x1_0000_0000
  return seconds * 1_000 + view.getUint32(8, true) / 1_000_000
}
