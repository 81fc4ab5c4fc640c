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
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { plainLab } from './init-labs.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { type Contender, viaVip } from '../compare.ts'
import { type RunContext, type Scope, scoped } from '../context.ts'
import { runOn } from '../labs.ts'
import { compileForKernel } from '../../harness/compile.ts'
import type { Lab } from '../../lab.ts'

const FILTER = ['dev', 'eth0', 'ingress', 'protocol', 'ip', 'pref', '48000', 'bpf']
/** The MAC address that `installBareHop` gives the router. */
const ROUTER_MAC = '02:64:70:72:01:fe'

/** Compiles the bare hop, and returns the tc arguments that load one of its programs. */
function compileHop(scope: Scope, lab: Lab, section: 'mac' | 'ipip' | 'relay'): string[] {
  const [h1, h2] = [lab.host('h1'), lab.host('h2')]
  const macsTo = (mac: string): string => {
    const words = new Uint32Array(Uint8Array.from([...parseMac(mac), ...parseMac(h1.mac)]).buffer)
    return [...words].map((word) => `${word}u`).join(',')
  }
  const { path, remove } = compileForKernel(join(import.meta.dirname, 'hop.bpf.c'), {
    VIP: `${parseIpv4(h1.published[0]!)}u`,
    HERE: `${parseIpv4(h1.address)}u`,
    THERE: `${parseIpv4(h2.address)}u`,
    MACS: macsTo(h2.mac),
    REPLY_MACS: macsTo(ROUTER_MAC),
  })
  scope.defer(remove)
  return ['direct-action', 'object-file', path, 'section', `tc/${section}`]
}

/** Makes h2 serve h1's VIP through the bare hop in a lab without DPR. @param isRelayed whether replies also pass h1 */
export async function installBareHop(scope: Scope, lab: Lab, isRelayed: boolean): Promise<void> {
  const { address, segment, published } = lab.host('h1')
  const vip = `${published[0]!}/32`
  await runOn(lab, 'router', ['ip', 'link', 'set', segment, 'address', ROUTER_MAC])
  await runOn(lab, 'router', ['ip', 'route', 'add', vip, 'via', address])
  await runOn(lab, 'h2', ['ip', 'address', 'add', vip, 'dev', 'lo'])
  if (isRelayed) await runOn(lab, 'h2', ['ip', 'route', 'replace', 'default', 'via', address])
  await runOn(lab, 'h1', ['tc', 'qdisc', 'add', 'dev', 'eth0', 'clsact'])
  await runOn(lab, 'h1', ['tc', 'filter', 'add', ...FILTER, ...compileHop(scope, lab, isRelayed ? 'relay' : 'mac')])
}

/** Returns a contender with a lab of its own, which has a bare hop and no DPR. No load balancer can beat it. */
export async function bareHopAlone(context: RunContext, isRelayed: boolean): Promise<Contender> {
  const lab = await plainLab(context, isRelayed ? 'relay' : 'hop')
  await installBareHop(context, lab, isRelayed)
  return { ...viaVip('direct'), lab }
}

/** Returns a contender that attaches the bare hop for each of its runs. */
export function bareHop(scope: Scope, lab: Lab, mode: 'mac' | 'ipip'): Contender {
  const program = compileHop(scope, lab, mode)
  const during: Contender['during'] = (run) =>
    scoped(scope, async ({ defer }) => {
      await runOn(lab, 'h1', ['tc', 'filter', 'add', ...FILTER, ...program])
      defer(() => runOn(lab, 'h1', ['tc', 'filter', 'del', ...FILTER]))
      return run()
    })
  return { ...viaVip('hop'), during }
}
