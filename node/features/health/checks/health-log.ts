/** Writes changes in the health of the local servers to the log and the event log. */
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { Logger } from '../../../base/log.ts'
import { changeTexts, type Fault, type FaultChanges } from './faults.ts'
import type { HealthChange } from './health-checks.ts'
import { checksRole } from '../../../state/services/role-checks.ts'
import type { LocalServers } from './local-servers.ts'

export interface HealthLogOptions {
  log: Pick<Logger, 'info' | 'warn'>
  /** Returns a function that maps an alias address to its node IP for display. */
  shownBy: () => (address: string) => string
  /** Records an event in the event log without writing a log line. */
  note: (event: RecordedEvent) => void
  /** Whether a service is drained on this node, so that its server may be stopped without a warning. */
  isDrained?: (service: string) => boolean
}

/** event-descriptions.ts recognizes this ending. */
const DRAINED = ' (while drained)'

export class HealthLog {
  readonly #log: HealthLogOptions['log']
  readonly #note: HealthLogOptions['note']
  readonly #shownBy: HealthLogOptions['shownBy']
  readonly #isDrained: (service: string) => boolean
  readonly #servers: LocalServers

  constructor({ log, note, shownBy, isDrained = () => false }: HealthLogOptions, servers: LocalServers) {
    this.#log = log
    this.#note = note
    this.#shownBy = shownBy
    this.#isDrained = isDrained
    this.#servers = servers
  }

  reportFaults(changes: FaultChanges<Fault>): void {
    const { begun, ended } = changeTexts({ begun: this.shown(changes.begun), ended: this.shown(changes.ended) })
    const isDrained = changes.begun.every(({ service }) => this.#isDrained(service))
    for (const why of begun) {
      this.#note({ type: 'health', member: this.#servers.config.name, why: isDrained ? why + DRAINED : why })
      this.#log[isDrained ? 'info' : 'warn']({ event: 'health', why }, 'a local service refuses connections')
    }
    for (const why of ended) {
      this.#note({ type: 'health', member: this.#servers.config.name, why })
      this.#log.info({ event: 'health', why }, 'a local service accepts connections again')
    }
  }

  /** Replaces alias addresses with node IPs for display. */
  shown<About extends { address?: string }>(some: readonly About[]): About[] {
    const shown = this.#shownBy()
    return some.map((one) => (one.address === undefined ? one : { ...one, address: shown(one.address) }))
  }

  reportHung(service: string, isHung: boolean): void {
    const facts = { event: 'health', service }
    if (isHung)
      this.#log[this.#isDrained(service) ? 'info' : 'warn'](
        facts,
        'the local server is hung; panic mode avoids it while another node serves',
      )
    else this.#log.info(facts, 'the local server no longer counts as hung')
  }

  reportChange(change: HealthChange): void {
    const [{ service, address, from, to, why, afterMs }] = this.shown([change]) as [HealthChange]
    // Such a check fails in every switchover. ../../ownership/roles/role-watch.ts warns if the result is not
    // explained by a role.
    const isRole = to === 'failing' && checksRole(this.#servers.table, service)
    const isDrained = to !== 'healthy' && this.#isDrained(service)
    this.#note({
      type: 'health',
      member: this.#servers.config.name,
      address,
      why: `${service} is ${isRole ? 'not selected' : to}${why === undefined ? '' : `: ${why}`}${isDrained ? DRAINED : ''}`,
    })
    const facts = { event: 'health', service, address, from, to, ...(why !== undefined && { why }), afterMs }
    if (to === 'healthy') this.#log.info(facts, 'the local server is healthy again')
    else if (isRole) this.#log.info(facts, 'the check does not select the local server; it gets no new flows')
    else this.#log[isDrained ? 'info' : 'warn'](facts, 'the local server is unhealthy')
  }
}
