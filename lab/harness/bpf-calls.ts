/** bpf(2) calls that only tests and benchmarks need: test-run a program on a frame, and access eBPF maps. */
import * as libc from '../../system/linux/libc.ts'
import { putAddress } from '../../datapath/kernel/loader/bpf-maps.ts'

/** Commands of bpf(2), from enum bpf_cmd. */
const MAP_CREATE = 0
const MAP_LOOKUP_ELEM = 1
const MAP_UPDATE_ELEM = 2
const PROG_LOAD = 5
const PROG_TEST_RUN = 10
const PROG_TYPE_SCHED_CLS = 3
const MAP_TYPE_HASH = 1
const MAP_TYPE_ARRAY = 2
/** Flag BPF_F_MMAPABLE. */
const MMAPABLE = 1 << 10
const ATTRIBUTES_BYTES = 64
const MAP_NAME = 28
/** Size of struct __sk_buff, and the place in it of the size of a super-packet's segments. */
const CONTEXT_BYTES = 192
const CONTEXT_GSO_SIZE = 176
const CONTEXT_IFINDEX = 40
const FRAME_BYTES_MAX = 65_536
/** Largest size of a key or a value. */
const ELEMENT_BYTES_MAX = 4_096

const attributes = new libc.NativeMemory(ATTRIBUTES_BYTES)
const context = new libc.NativeMemory(CONTEXT_BYTES)
const frameIn = new libc.NativeMemory(FRAME_BYTES_MAX)
const frameOut = new libc.NativeMemory(FRAME_BYTES_MAX)
const keyMemory = new libc.NativeMemory(ELEMENT_BYTES_MAX)
const valueMemory = new libc.NativeMemory(ELEMENT_BYTES_MAX)

function call(command: number): number {
  return libc.bpf(command, attributes.address, ATTRIBUTES_BYTES)
}

/**
 * Runs a program on a frame, as if it had arrived on the loopback device of this namespace (MAC of zeros).
 * @param gsoBytes size of the segments if the frame is a super-packet, which has no protocol then: the kernel refuses to change
 *   its length
 * @param ifindex another device to arrive on
 */
export function runBpfProgram(
  fd: number,
  dataIn: Uint8Array,
  gsoBytes = 0,
  ifindex = 0,
): { verdict: number; frame: Buffer } {
  const { verdict, frame } = runRepeatedly(fd, dataIn, 1, gsoBytes, ifindex)
  return { verdict, frame }
}

/** Runs a program so many times, each on what the one before has left; the time is that of one run. */
export function runRepeatedly(
  fd: number,
  dataIn: Uint8Array,
  repeat: number,
  gsoBytes = 0,
  ifindex = 0,
): { verdict: number; frame: Buffer; nanoseconds: number } {
  const { bytes, view } = attributes
  frameIn.bytes.set(dataIn)
  bytes.fill(0)
  view.setUint32(0, fd, true)
  view.setUint32(8, dataIn.length, true)
  view.setUint32(12, FRAME_BYTES_MAX, true)
  putAddress(view, 16, frameIn.address)
  putAddress(view, 24, frameOut.address)
  view.setUint32(32, repeat, true)
  if (gsoBytes > 0 || ifindex > 0) {
    context.view.setUint32(CONTEXT_IFINDEX, ifindex, true)
    context.view.setUint32(CONTEXT_GSO_SIZE, gsoBytes, true)
    view.setUint32(40, CONTEXT_BYTES, true)
    putAddress(view, 48, context.address)
  }
  // The kernel abandons a repeated run whenever a signal or deferred work is pending for the thread.
  while (call(PROG_TEST_RUN) < 0) {
    if (libc.errno() !== libc.EINTR) throw new Error(`test run: errno ${libc.errno()}`)
  }
  return {
    verdict: view.getUint32(4, true),
    frame: Buffer.from(frameOut.bytes.subarray(0, view.getUint32(12, true))),
    nanoseconds: view.getUint32(36, true),
  }
}

/** Makes a map that does not forget, and refuses what is too much. */
export function makeHashMap(keyBytes: number, valueBytes: number, entriesMax: number): number {
  return makeMap('', MAP_TYPE_HASH, keyBytes, valueBytes, entriesMax, 0)
}

/** Loads a tc program that passes every packet, and has one map with this name and first word. */
export function makeProgram(mapName: string, firstWord: number): number {
  const map = makeMap(mapName, MAP_TYPE_ARRAY, 4, 4, 1, MMAPABLE)
  putInMap(map, Buffer.alloc(4), Buffer.from(Uint32Array.of(firstWord).buffer))
  // r1 = map (two instructions); r0 = TC_ACT_UNSPEC; exit
  valueMemory.bytes.set(new Uint8Array(Int32Array.of(0x1118, map, 0, 0, 0xb7, -1, 0x95, 0).buffer))
  // An empty license.
  keyMemory.bytes.fill(0)
  const { bytes, view } = attributes
  bytes.fill(0)
  view.setUint32(0, PROG_TYPE_SCHED_CLS, true)
  view.setUint32(4, 4, true)
  putAddress(view, 8, valueMemory.address)
  putAddress(view, 16, keyMemory.address)
  const fd = call(PROG_LOAD)
  if (fd < 0) throw new Error(`program load: errno ${libc.errno()}`)
  libc.close(map)
  return fd
}

function makeMap(
  name: string,
  ...values: [type: number, keyBytes: number, valueBytes: number, entriesMax: number, flags: number]
) {
  attributes.bytes.fill(0)
  attributes.bytes.set(Buffer.from(name), MAP_NAME)
  for (const [i, value] of values.entries()) {
    attributes.view.setUint32(i * 4, value, true)
  }
  const fd = call(MAP_CREATE)
  if (fd < 0) throw new Error(`map creation: errno ${libc.errno()}`)
  return fd
}

function setElement(fd: number, key: Buffer): void {
  const { bytes, view } = attributes
  keyMemory.bytes.set(key)
  bytes.fill(0)
  view.setUint32(0, fd, true)
  putAddress(view, 8, keyMemory.address)
  putAddress(view, 16, valueMemory.address)
}

export function putInMap(fd: number, key: Buffer, value: Buffer): void {
  setElement(fd, key)
  valueMemory.bytes.set(value)
  if (call(MAP_UPDATE_ELEM) < 0) throw new Error(`map update: errno ${libc.errno()}`)
}

/** @returns undefined if there is no such key */
export function readFromMap(fd: number, key: Buffer, valueBytes: number): Buffer | undefined {
  setElement(fd, key)
  if (call(MAP_LOOKUP_ELEM) >= 0) return Buffer.from(valueMemory.bytes.subarray(0, valueBytes))
  if (libc.errno() !== libc.ENOENT) throw new Error(`map lookup: errno ${libc.errno()}`)
  return undefined
}
