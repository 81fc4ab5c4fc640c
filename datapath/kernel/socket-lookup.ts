/**
 * Tests whether a container has a listening socket (programs/socket-lookup.bpf.c). Unlike sock_diag and /proc, this
 * needs no access to the container's processes.
 */
import { ipBytes } from '../../system/ip/ip-text.ts'
import * as libc from '../../system/linux/libc.ts'
import type { ServiceEndpoint } from '../tun/hairpin-device.ts'
import { putAddress } from './loader/bpf-maps.ts'
import { loadObject, type KernelObject } from './loader/libbpf.ts'

const PROG_TEST_RUN = 10
/** `bpf_attr.test`, up to the last field that the kernel writes. */
const RUN = { program: 0, result: 4, frameBytes: 8, frame: 16, bytes: 48 }
/** An Ethernet header and `struct request`. The tuple has both addresses and then both ports, the source first. */
const FRAME = { namespaceId: 14, isTcp: 18, isIpv6: 20, tuple: 22, bytes: 58 }

export class SocketLookup {
  readonly #run = new libc.NativeMemory(RUN.bytes)
  readonly #frame = new libc.NativeMemory(FRAME.bytes)
  /** Loaded on first use; null if that has failed. */
  #object: KernelObject<'dpr_has_socket', never> | null | undefined

  /** Misses a socket that is bound to a device. @returns undefined if eBPF is unavailable */
  has(namespaceId: number, { protocol, address, port }: ServiceEndpoint): boolean | undefined {
    if (this.#object === undefined) this.#object = load()
    if (this.#object === null) return undefined
    const [run, frame, ip] = [this.#run, this.#frame, ipBytes(address)]
    frame.bytes.fill(0).set(ip, FRAME.tuple + ip.length)
    frame.view.setUint32(FRAME.namespaceId, namespaceId, true)
    frame.bytes[FRAME.isTcp] = Number(protocol === 'tcp')
    frame.bytes[FRAME.isIpv6] = Number(ip.length > 4)
    frame.view.setUint16(FRAME.tuple + 2 * ip.length + 2, port)
    run.bytes.fill(0)
    run.view.setUint32(RUN.program, this.#object.programs.dpr_has_socket, true)
    run.view.setUint32(RUN.frameBytes, FRAME.bytes, true)
    putAddress(run.view, RUN.frame, frame.address)
    return libc.bpf(PROG_TEST_RUN, run.address, RUN.bytes) < 0 ? undefined : run.bytes[RUN.result] === 1
  }

  close(): void {
    this.#object?.close()
    this.#object = null
  }
}

function load(): KernelObject<'dpr_has_socket', never> | null {
  try {
    return loadObject({ path: 'socket-lookup.bpf.o', programs: ['dpr_has_socket'], maps: [] })
  } catch {
    return null
  }
}
