/** Runs `dpr_push`, which sends a load push when there is no server's packet to clone. */
import * as libc from '../../system/linux/libc.ts'
import { putAddress } from './loader/bpf-maps.ts'

const PROG_TEST_RUN = 10
/** `bpf_attr.test`, up to the last field that the kernel writes. */
const RUN = { program: 0, frameBytes: 8, frame: 16, bytes: 48 }
const FRAME = { set: 0, etherType: 12, bytes: 64 }
const ETHERTYPE_IPV4 = 0x0800

/** Returns a function that pushes the counts of a score set. A failure is the same as a lost push. */
export function pushTrigger(programFd: number): (set: number) => void {
  const run = new libc.NativeMemory(RUN.bytes)
  const frame = new libc.NativeMemory(FRAME.bytes)
  frame.view.setUint16(FRAME.etherType, ETHERTYPE_IPV4)
  return (set) => {
    frame.bytes[FRAME.set] = set
    run.bytes.fill(0)
    run.view.setUint32(RUN.program, programFd, true)
    run.view.setUint32(RUN.frameBytes, FRAME.bytes, true)
    putAddress(run.view, RUN.frame, frame.address)
    libc.bpf(PROG_TEST_RUN, run.address, RUN.bytes)
  }
}
