/** Runs in its own network namespace and prints, as JSON, whether a tcx program on `lo` is detected. */
import { hasEarlyProgram } from '../../../datapath/kernel/loader/program-info.ts'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import * as libc from '../../../system/linux/libc.ts'

const LOOPBACK = 1
const PROG_ATTACH = 8
const TCX_INGRESS = 46
const ATTRIBUTES_BYTES = 16

/** The program to attach may be any of traffic control. */
const { programs } = loadObject({ path: 'bypass.bpf.o', programs: ['dpr_bypass'], maps: [] })
const before = hasEarlyProgram(LOOPBACK)
const attributes = new libc.NativeMemory(ATTRIBUTES_BYTES)
for (const [i, value] of [LOOPBACK, programs.dpr_bypass, TCX_INGRESS].entries()) {
  attributes.view.setUint32(i * 4, value, true)
}
if (libc.bpf(PROG_ATTACH, attributes.address, ATTRIBUTES_BYTES) < 0) {
  throw new Error(`it cannot be attached: ${libc.describeErrno(libc.errno())}`)
}
console.log(JSON.stringify({ before, after: hasEarlyProgram(LOOPBACK) }))
