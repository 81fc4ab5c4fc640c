/** Connects the gates of services (../features/ownership/roles) to the datapath, the member record and the runtime directory. */
import { Programs } from '../../datapath/kernel/programs.ts'
import { ipNumber } from '../../system/ip/ip-text.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import { readIpv6Addresses } from '../../system/linux/links.ts'
import { SocketScope } from '../../system/sockets/local-sockets.ts'
import { eachPort } from '../base/config/ports.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import type { EventLog } from '../base/event-log.ts'
import { Saver } from '../host/files/saver.ts'
import { stableIpv6Of } from '../host/links/node-ipv6.ts'
import { Memo } from '../base/memo.ts'
import type { Logger } from '../base/log.ts'
import { ServiceGates, type ServiceGatesParts } from '../features/ownership/roles/service-gates.ts'
import { advertisedOf, writeVerdicts } from '../features/ownership/roles/verdict-file.ts'
import type { Service } from '../state/services/service.ts'
import { aliasNumbersByNodeIp } from '../state/own-record.ts'
import type { Warnings } from '../base/warnings.ts'
import type { DatapathChoice } from './datapath-choice.ts'
import { endSockets } from './graceful-stop.ts'
import type { UndoList } from './undo-list.ts'

const IPV6_READ_MS = 5_000

export interface GatesSetup extends Pick<ServiceGatesParts, 'health' | 'inherited' | 'nodeIpv6'> {
  control: ControlPlane
  choice: DatapathChoice
  bootId: string
  /** Whether the node stops for good, instead of restarting. */
  isStopping: () => boolean
  undo: UndoList
  eventLog: EventLog
  log: Logger
  warnings: Warnings
}

export function makeGates(setup: GatesSetup): ServiceGates {
  const { control, choice, health, inherited, nodeIpv6, bootId, isStopping, undo, eventLog, log, warnings } = setup
  const { record } = control
  let latest = inherited
  const write = () => writeVerdicts(record.config.runtimeDirectory, bootId, latest)
  const harm = 'peers may see a failed check while the daemon restarts'
  const saver = new Saver({ write, about: 'verdicts-file', harm, log, warnings })
  const close = async (): Promise<void> => {
    await saver.stop({ once: true })
    if (isStopping()) writeVerdicts(record.config.runtimeDirectory, bootId, [])
  }
  undo.add('verdicts', close)

  async function endSessions(service: Service, addresses: readonly string[]): Promise<void> {
    const scope = new SocketScope(addresses.map(ipNumber), eachPort(service.ports), aliasNumbersByNodeIp(record.config))
    try {
      const { ended, left } = await endSockets(scope)
      const failed = left > 0 ? `; ${left} had closed already or could not be reset` : ''
      const why = `${service.name}: this node is marked down, so ${ended} connections were reset${failed}`
      if (ended + left > 0) eventLog.record({ type: 'health', member: record.config.name, why })
    } catch (error) {
      log.warn({ event: 'health', service: service.name, error }, 'failed to reset the connections of a service')
    }
  }

  async function endLocalClients(peerIndex: number): Promise<void> {
    const found = choice.delivery?.table.localClientsOf(peerIndex) ?? []
    if (found.length === 0) return
    // These are the clients' sockets, so the VIP and the service port are their remote end.
    const wanted = new Set(found.map(({ vip, servicePort, clientPort }) => [vip, servicePort, clientPort].join()))
    const sources = new Set(found.flatMap(({ nodeIp, vip }) => [nodeIp, vip]))
    const scope = new SocketScope(sources, new Set(found.map(({ clientPort }) => clientPort)))
    try {
      await endSockets(scope, (vip, ports) => wanted.has([vip, ports >>> 16, ports & 0xffff].join()))
    } catch (error) {
      log.warn({ event: 'flows-reset', error }, 'failed to reset the connections of local clients')
    }
  }

  return new ServiceGates({
    clusterState: () => control.clusterState,
    health,
    slots: choice.delivery?.slots,
    obstacle: () => obstacleOf(choice),
    nodeIpv6,
    endSessions,
    endLocalClients,
    publish(verdicts) {
      latest = verdicts
      void saver.save()
      record.setTerms(advertisedOf(verdicts).terms)
    },
    inherited,
    nowMs: boottimeMs,
  })
}

/** Returns a lookup of the IPv6 address at which the servers of services with a gate are reached. */
export function nodeIpv6Lookup(control: ControlPlane): () => string | undefined {
  const found = new Memo<string | undefined>()
  return () => {
    const { config, services, wanted, plan } = control.clusterState
    if (config.nodeAddressIpv6 !== undefined || !services.table.hasGates) return config.nodeAddressIpv6
    const interfaces = wanted.map((one) => one.interface)
    // Open connections use the address, so keep it if it disappears for a moment.
    return found.get(
      [Math.floor(boottimeMs() / IPV6_READ_MS)],
      () => stableIpv6Of(readIpv6Addresses(), interfaces, plan.vips) ?? found.value,
    )
  }
}

export function obstacleOf({ classifier, delivery }: DatapathChoice): string | undefined {
  if (!(classifier instanceof Programs) || delivery === undefined) return 'this node does not use the eBPF datapath'
  if (!delivery.isRecoverable) return 'the daemon lacks CAP_SYS_ADMIN'
  return delivery.hasEgress === false ? 'an interface has no tc egress hook' : undefined
}
