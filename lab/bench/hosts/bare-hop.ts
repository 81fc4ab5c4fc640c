/**
 * Installs the bare hop (hop.bpf.c), a static tc forwarder, on h1 of a lab. Its filter runs before the datapath's
 * filter, so the datapath never sees the packets that it forwards. It attaches and detaches instantly without
 * disturbing daemons, gossip or path probes, so one lab can alternate between both paths.
 *
 *   client ─▶ router ─▶ h1 ┬ tc priority 48000: bare hop ──────┬─▶ h2 ─▶ client
 *                          └ tc priority 48100: eBPF datapath ─┘
 *
 * On both paths, h2 identifies the sender as a peer by the MAC address or outer header and handles the packets
 * identically.
 */
import { join } from 'node:path'
import { parseIpv4, parseMac } from '../../../datapath/packet/bytes.ts'
import { type Contender, viaVip } from '../compare.ts'
import { type Scope, scoped } from '../context.ts'
import { runOn } from '../labs.ts'
import { compileForKernel } from '../../harness/compile.ts'
import type { Lab } from '../../lab.ts'

const FILTER = ['dev', 'eth0', 'ingress', 'protocol', 'ip', 'pref', '48000', 'bpf']

/** Compiles the bare hop, and returns a contender that attaches it for each of its runs. */
export function bareHop(scope: Scope, lab: Lab, mode: 'mac' | 'ipip'): Contender {
  const [h1, h2] = [lab.host('h1'), lab.host('h2')]
  const macs = new Uint32Array(Uint8Array.from([...parseMac(h2.mac), ...parseMac(h1.mac)]).buffer)
  const { path, remove } = compileForKernel(join(import.meta.dirname, 'hop.bpf.c'), {
    PUBLISHED: `${parseIpv4(h1.published[0]!)}u`,
    HERE: `${parseIpv4(h1.address)}u`,
    THERE: `${parseIpv4(h2.address)}u`,
    MACS: [...macs].map((word) => `${word}u`).join(','),
  })
  scope.defer(remove)
  const program = ['direct-action', 'object-file', path, 'section', `tc/${mode}`]
  const during: Contender['during'] = (run) =>
    scoped(scope, async ({ defer }) => {
      await runOn(lab, 'h1', ['tc', 'filter', 'add', ...FILTER, ...program])
      defer(() => runOn(lab, 'h1', ['tc', 'filter', 'del', ...FILTER]))
      return run()
    })
  return { ...viaVip('hop'), during }
}
