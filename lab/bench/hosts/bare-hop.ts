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
import { compileForKernel } from '../../harness/compile.ts'
import type { Lab } from '../../lab.ts'

const PREFERENCE = '48000'

export interface BareHop {
  /** Runs a task while the bare hop forwards TCP traffic to h1's VIP. */
  during<T>(act: () => Promise<T>): Promise<T>
}

/** @param use is given the hop, whose program is removed afterwards */
export async function withBareHop<T>(lab: Lab, mode: 'mac' | 'ipip', use: (hop: BareHop) => Promise<T>): Promise<T> {
  const [h1, h2] = [lab.host('h1'), lab.host('h2')]
  const macs = new Uint32Array(Uint8Array.from([...parseMac(h2.mac), ...parseMac(h1.mac)]).buffer)
  const program = compileForKernel(join(import.meta.dirname, 'hop.bpf.c'), {
    PUBLISHED: `${parseIpv4(h1.published[0]!)}u`,
    HERE: `${parseIpv4(h1.address)}u`,
    THERE: `${parseIpv4(h2.address)}u`,
    MACS: [...macs].map((word) => `${word}u`).join(','),
  })
  const filter = async (verb: 'add' | 'del', ...rest: string[]): Promise<void> => {
    const argv = ['tc', 'filter', verb, 'dev', 'eth0', 'ingress', 'protocol', 'ip', 'pref', PREFERENCE, 'bpf', ...rest]
    const { code, stderr } = await lab.exec('h1', argv)
    if (code !== 0) throw new Error(`${argv.join(' ')}: ${stderr.trim()}`)
  }
  const during = async <R>(act: () => Promise<R>): Promise<R> => {
    await filter('add', 'direct-action', 'object-file', program.path, 'section', `tc/${mode}`)
    try {
      return await act()
    } finally {
      await filter('del')
    }
  }
  try {
    return await use({ during })
  } finally {
    program.remove()
  }
}
