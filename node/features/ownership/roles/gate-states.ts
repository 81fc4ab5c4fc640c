/**
 * This node's latest verdicts and their gates in the kernel. service-gates.ts writes them, and new health checks continue
 * from them.
 */
import type { ServiceSlots } from '../../../../datapath/delivery/service-slots.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { failsClosed } from '../../../base/config/gates.ts'
import type { Health, Service } from '../../../state/services/service.ts'
import type { Verdict } from './verdict-file.ts'

type Slots = Pick<ServiceSlots, 'slotOf' | 'gateOf'>

export class GateStates {
  /** By service name. */
  verdicts: ReadonlyMap<string, Verdict>
  readonly #slots: Slots | undefined
  readonly #nowMs: () => number

  /** @param slots undefined without the eBPF programs */
  constructor(inherited: readonly Verdict[], slots: Slots | undefined, nowMs: () => number) {
    this.verdicts = new Map(inherited.map((verdict) => [verdict.service, verdict]))
    this.#slots = slots
    this.#nowMs = nowMs
  }

  /** Returns the last verdict, from which a new health check continues, unless it has expired in the kernel. */
  lastVerdict(service: Service, isIpv6: boolean): Health | undefined {
    const last = this.verdicts.get(service.name)?.[isIpv6 ? 'ipv6' : 'ipv4']
    const hasExpired = failsClosed(service) && !this.gatesOf(service).some((gate) => gate.isOpen(isIpv6, this.#nowMs()))
    return last === 'healthy' && hasExpired ? undefined : last
  }

  gatesOf({ protocol, ports, vips }: Service) {
    const slots = this.#slots
    const found = ports.map(({ first }) => slots?.slotOf({ protocol, port: first }, vips && ipNumber(vips[0]!)) ?? 0)
    return found.flatMap((slot) => (slot === 0 ? [] : slots!.gateOf(slot)))
  }
}
