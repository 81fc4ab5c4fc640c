/**
 * A minimal daemon that only does host setup, to be run and killed inside a namespace. It reads JSON requests from
 * stdin and writes one response line for each.
 *
 *     node host-program.ts RUNTIME_DIRECTORY DEVICE [PATH]          NO_BYPASS=1: without the bypass
 *     {"do":"steer","plan":{…}}  →  {"ok":true} | {"code":"E_…","message":"…","remedy":"…"}
 */
import { execFileSync } from 'node:child_process'
import { flushCompileCache } from 'node:module'
import { createInterface } from 'node:readline'
import { ESTABLISHED, FlowTable, LOCAL } from '../../../datapath/rules/flow-table.ts'
import { BypassProgram, BypassFlows } from '../../../datapath/kernel/bypass.ts'
import { createFallbackDecap } from '../../../datapath/kernel/fallback.ts'
import { UdpTunnels } from '../../../datapath/kernel/udp-tunnels.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { createHostSetup } from '../../../datapath/host/host-setup.ts'
import type { Announced } from '../../../datapath/host/arp-suppression.ts'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import type { RoutedPlan } from '../../../datapath/host/routed-rules.ts'
import { checkHost } from '../../../system/linux/preflight.ts'
import { sipKey } from '../../../system/siphash.ts'
import { openTap, type Tap } from './tap.ts'

export type HostRequest =
  | { do: 'preflight' | 'deviceReady' | 'undo' | 'tap' | 'frames' }
  | { do: 'prepare' | 'steer' | 'update' | 'twice'; plan: HostPlan }
  | { do: 'routeClients'; plans: RoutedPlan[] }
  | { do: 'put'; frame: string }
  | { do: 'open'; holdResets: boolean; holdSeconds?: number }
  | { do: 'repair'; starting?: boolean }
  | { do: 'fallback'; plan: HostPlan }
  | { do: 'udpTunnels'; plan: HostPlan; peer: string; port: number }
  | { do: 'announced'; announced: Announced }
  /**
   * `admit` names a flow to port 80 that may bypass the device; `passed` asks how many packets did since the last time, as text.
   */
  | { do: 'admit'; client: string; vip: string; clientPort: number }
  | { do: 'passed' | 'bypass' }
  /** `crash` is for crash-at.ts. */
  | { do: 'crash'; at: number }

export type HostAnswer = { ok: true; frames?: string[] } | { ok: false; code: string; message: string; remedy: string }

const [runtimeDirectory = '', device = '', path] = process.argv.slice(2)
const log = { info: () => undefined, warn: () => undefined }
const bypass = new BypassProgram(process.env['NO_BYPASS'] === undefined, log)
const { bypass: maps } = bypass.open()
const bypassFlows = maps && new BypassFlows(maps, 16)
const table = new FlowTable(16, sipKey(new Uint8Array(16)), { moved: () => undefined })
const setup = createHostSetup({
  runtimeDirectory,
  device,
  log,
  classifier: bypass,
  // The rules for routed clients need the eBPF datapath, whose program is attached only by `steer`.
  loopbackProgram:
    process.env['ROUTES_CLIENTS'] === undefined ? undefined : { fd: -1, setRoutes: () => Promise.resolve() },
  ...(path === undefined ? {} : { path }),
})
let tap: Tap | undefined

async function perform(request: HostRequest): Promise<string[] | undefined> {
  switch (request.do) {
    case 'tap':
      tap = openTap(device)
      execFileSync('sysctl', ['-qw', `net.ipv6.conf.${device}.disable_ipv6=1`])
      execFileSync('ip', ['link', 'set', device, 'up'])
      return undefined
    case 'frames':
      return tap?.take() ?? []
    case 'put':
      tap!.put(request.frame)
      return undefined
    case 'twice':
      await Promise.all([setup.steer(request.plan), setup.steer(request.plan), setup.update(request.plan)])
      return undefined
    case 'prepare':
    case 'steer':
    case 'update':
      await setup[request.do](request.plan)
      return undefined
    case 'routeClients':
      await Promise.all(request.plans.map((plan) => setup.routeClients(plan)))
      await setup.sweepClients()
      return undefined
    case 'open':
      await setup.open({
        holdResets: request.holdResets,
        ...(request.holdSeconds !== undefined && { holdSeconds: request.holdSeconds }),
      })
      return undefined
    case 'fallback': {
      const decap = createFallbackDecap()
      decap.setMembers(['10.77.0.2'])
      decap.setVips([...request.plan.vips])
      decap.setScreening({ services: [{ protocol: 6, port: 1, lastPort: 65_535, table: 0 }] })
      decap.attach([...request.plan.interfaces])
      return undefined
    }
    case 'udpTunnels': {
      const { plan, peer, port } = request
      const own = plan.interfaces[0]!.address
      const tunnels = new UdpTunnels({ own, port })
      tunnels.setMembers(new Map([[peer, port]]))
      tunnels.attach(plan.interfaces, own)
      return undefined
    }
    case 'announced':
      await setup.announced(request.announced)
      return undefined
    case 'admit': {
      const [client, vip] = [parseIpv4(request.client), parseIpv4(request.vip)]
      const ports = ((request.clientPort << 16) | 80) >>> 0
      const hash = table.hashOf(client, vip, ports, 6)
      bypassFlows!.admit(table, table.insert(hash, client, vip, ports, 6, ESTABLISHED, LOCAL, 0, 0))
      bypassFlows!.flush()
      return undefined
    }
    case 'passed':
      return [String(bypassFlows!.passed())]
    case 'bypass':
      return [JSON.stringify(bypass.status())]
    case 'repair':
      await setup.repair({ starting: request.starting ?? false })
      return undefined
    case 'crash':
      process.env['CRASH_AT'] = String(request.at)
      return undefined
    case 'preflight':
      await checkHost(createCommands(path))
      return undefined
    case 'deviceReady':
    case 'undo':
      await setup[request.do]()
      return undefined
    default:
      throw new Error(`no such request: ${JSON.stringify(request satisfies never)}`)
  }
}

// Node.js saves the cache only on a normal exit, and the tests kill this program.
flushCompileCache()

for await (const line of createInterface({ input: process.stdin })) {
  let answer: HostAnswer
  try {
    const frames = await perform(JSON.parse(line) as HostRequest)
    answer = frames === undefined ? { ok: true } : { ok: true, frames }
  } catch (error) {
    const { code = '', message = '', remedy = '' } = error as { code?: string; message?: string; remedy?: string }
    answer = { ok: false, code, message, remedy }
  }
  process.stdout.write(`${JSON.stringify(answer)}\n`)
}
