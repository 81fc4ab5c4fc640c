/** A simulated host's health checks and port probes. They stay on the machine, so they need no frames. */
import { protocolOf } from '../../../node/features/health/checks/checked-port.ts'
import { type CheckResult, type CheckSpec, timedOut } from '../../../node/host/checks/check-basics.ts'
import type { ServerProbes } from '../../../node/host/probes.ts'
import { ipNumber } from '../../../system/ip/ip-text.ts'
import type { Process } from '../machine/kernel.ts'
import type { SimulatedNode } from '../machine/node.ts'
import { PRIMARY_PATH } from '../spec.ts'
import { simulatedProviders } from './providers.ts'

const RESPONSE_MS = 2

export function serverProbes(node: SimulatedNode, process: Process): ServerProbes {
  const { tcp, udp } = node.stack
  const probe: ServerProbes['portProbe'] = async ({ protocol, port }) =>
    (protocol === 'tcp' ? tcp.listeners : udp).has(port) ? 'open' : 'closed'
  const respond = ({ type, path }: CheckSpec): CheckResult => {
    const status = path === PRIMARY_PATH && !node.isPrimary ? 503 : node.response.status
    if (type !== 'tcp' && typeof status === 'number' && status >= 500)
      return { outcome: 'failed', why: `status ${status}` }
    return { outcome: 'passed', answer: `status ${status}`, ...(type === 'web' && { response: node.response }) }
  }
  return {
    check: (spec, address, port, signal) =>
      new Promise((resolve) => {
        const finish = (result: CheckResult): void => {
          cancel()
          signal.removeEventListener('abort', giveUp)
          process.post(() => resolve(result), RESPONSE_MS)
        }
        const giveUp = (): void => finish(timedOut(spec))
        const cancel = process.post(giveUp, spec.timeoutMs)
        if (!(protocolOf(spec) === 'udp' ? udp : tcp.listeners).has(port))
          finish({ outcome: 'refused', why: 'connection refused' })
        // The kernel accepts connections for a hung server.
        else if (node.server!.state === 'running' || (spec.type === 'tcp' && spec.expectHex === undefined))
          finish(respond(spec))
        else {
          signal.addEventListener('abort', giveUp)
          const connection = { address: ipNumber(address), port, sinceMs: node.stack.now() }
          if (protocolOf(spec) === 'tcp') tcp.queued.add(connection)
          node.server!.post(() => {
            tcp.queued.delete(connection)
            finish(respond(spec))
          })
        }
      }),
    localProgram: (program) => simulatedProviders(node.stack, process).runProgram(program),
    portProbe: probe,
    loopback: probe,
    translations: async () => 'none',
    firewall: async () => [],
    close: async () => undefined,
  }
}
