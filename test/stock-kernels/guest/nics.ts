/**
 * Connects a lab's hosts to its switch through the VM's NICs instead of veth pairs. Like the NICs of cloud servers,
 * they deliver non-linear skbs, so the eBPF programs must pull headers from paged data.
 */
import { inNamespace, runOk } from '../../../lab/command.ts'
import type { Lab } from '../../../lab/lab.ts'
import { topologyPlan } from '../../../lab/topology.ts'

/** Number of cables of the machine, each with a card at either end: card0 and card1, card2 and card3, … */
export const CABLES = 4

/** Connects the first hosts of a lab by the machine's cables. Nothing may use their network yet. */
export async function connectByNics(lab: Lab): Promise<void> {
  const inSwitch = lab.namespace('switch')
  const { inside } = topologyPlan(lab.spec)
  const linesOf = (namespace: string): readonly string[] => inside.find((plan) => plan.namespace === namespace)!.ip
  const batch = (namespace: string, lines: readonly string[]): Promise<unknown> =>
    runOk(inNamespace(namespace, ['ip', '-batch', '-']), { input: `${lines.join('\n')}\n` })
  for (const [cable, { name, namespace, mac }] of lab.hosts.slice(0, CABLES).entries()) {
    await runOk(['ip', '-n', namespace, 'link', 'delete', 'eth0'])
    await runOk(['ip', 'link', 'set', `card${2 * cable}`, 'netns', namespace, 'name', 'eth0', 'address', mac])
    await runOk(['ip', 'link', 'set', `card${2 * cable + 1}`, 'netns', inSwitch, 'name', name])
    await batch(namespace, linesOf(namespace))
    await batch(
      inSwitch,
      linesOf(inSwitch).filter((line) => line.startsWith(`link set ${name} `)),
    )
  }
}
