/** Runs the cases that the simulator's model must pass on the real eBPF programs, with BPF_PROG_TEST_RUN. */
import { execFileSync } from 'node:child_process'
import { afterAll, afterEach, onTestFinished } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { FloatingFilter } from '../../../datapath/kernel/floating-filter.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { boottimeMs } from '../../../system/linux/libc.ts'
import { floatingFilterCompliance, type Outcome, programsCompliance } from '../../compliance/programs-suite.ts'

const TC_ACT = { ok: 0, shot: 2, redirect: 7 }
const LOOPBACK = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: '10.1.0.1' }

enterOwnNetworkNamespace()
execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
const delivery = new Delivery([], 0)
delivery.attach({ device: 'dpr0', interfaces: [LOOPBACK], vips: [], clamps: [] })
const deliveryMaps = delivery.maps
afterEach(() => KernelHarness.closeAll())
afterAll(() => delivery.close())

programsCompliance(() => {
  let harness: KernelHarness | undefined
  let isRunning = false
  function run(program: 'dpr_tc' | 'dpr_egress', input: Uint8Array): Outcome {
    if (isRunning) harness!.keepUp()
    const { verdict, frame } = runBpfProgram(harness!.programs.fd(program)!, input)
    if (verdict === TC_ACT.redirect) return frame
    return verdict === TC_ACT.ok ? 'local' : verdict === TC_ACT.shot ? 'dropped' : 'punted'
  }
  return {
    async start(snapshot) {
      harness = new KernelHarness({}, 1_024, { deliveryMaps, nowMs: harness?.nowMs ?? 1_000 }, 'tc', harness)
      harness.change(snapshot)
      isRunning = true
    },
    publish: async (snapshot) => harness!.change(snapshot),
    async crash() {
      harness!.stopWorker()
      isRunning = false
    },
    ingress: (frame) => run('dpr_tc', frame),
    egress: (frame) => run('dpr_egress', frame),
    delivery: () => delivery,
    now: boottimeMs,
  }
})

floatingFilterCompliance(() => {
  const filter = new FloatingFilter(() => LOOPBACK.ifindex)
  onTestFinished(() => filter.close())
  return {
    filter,
    run(hook, input) {
      const { verdict, frame } = runBpfProgram(
        filter.programs[hook === 'ingress' ? 'dpr_float_in' : 'dpr_float_out'],
        input,
      )
      input.set(frame)
      return verdict === TC_ACT.redirect ? 'steered' : verdict === TC_ACT.shot ? 'dropped' : 'passed'
    },
  }
})
