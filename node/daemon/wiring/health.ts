/** Wires the health of the local servers: their checks, the delivery of their packets, and their gates. */
import { isDeepStrictEqual } from 'node:util'
import type { ControlPlane } from '../../control/control-plane.ts'
import { HealthWatch } from '../../features/health/checks/health-watch.ts'
import { PassedChecks } from '../../features/health/checks/passed-checks.ts'
import { ClientEvidence } from '../../features/health/evidence/client-evidence.ts'
import { ResponseWatch } from '../../features/health/responses/response-watch.ts'
import { GateStates } from '../../features/ownership/roles/gate-states.ts'
import { DeliveryWatch } from '../../features/tunnels/delivery/delivery-watch.ts'
import { Saver } from '../../host/files/saver.ts'
import type { DatapathChoice } from '../../host/forwarding.ts'
import type { Host } from '../../host/host.ts'
import { stableIpv6Of } from '../../host/links/node-ipv6.ts'
import { hasGate } from '../../base/config/gates.ts'
import { Memo } from '../../base/memo.ts'
import { ServiceGates, type ServiceGatesParts } from '../../features/ownership/roles/service-gates.ts'
import { SessionSockets } from '../../features/ownership/roles/session-sockets.ts'
import { advertisedOf, unhealthyOf, writeVerdicts, type Verdict } from '../../features/ownership/roles/verdict-file.ts'
import { shownBy } from '../../state/claims.ts'
import type { Serving } from '../../state/services/advertised.ts'
import type { Service } from '../../state/services/service.ts'
import { arrivingNodeIps } from '../../state/own-record.ts'
import type { Core } from './core.ts'
import { wireServedFlows } from './maintenance.ts'
import type { Wiring } from './wiring.ts'

const IPV6_READ_MS = 5_000

export function wireHealth(wiring: Wiring, core: Core) {
  const { host, config, reloader, membership, choice, undo, eventLog, log } = wiring
  const { control, saved } = core
  const { record } = control
  const { boottimeMs } = host.clock
  const delivery = choice.transparent
  const verdicts = wireVerdictFile(wiring, core)
  const gates = new GateStates(verdicts.inherited, choice.delivery?.slots, boottimeMs)
  const nodeIpv6 = nodeIpv6Lookup(host, control)
  const deliveryWatch =
    delivery &&
    new DeliveryWatch({
      delivery,
      subject: () => {
        // The services get their slots before the cluster state has them.
        const { vips: accepted, interfaces } = control.clusterState.plan
        return { config: record.config, services: reloader.services.current.table, accepted, interfaces }
      },
      nodeIpv6,
      observeUdp: (port, isIpv6, isAnswered) => control.ejector.observeLocalUdp(port, isIpv6, isAnswered, boottimeMs()),
      note: (event) => eventLog.note(event),
      log,
    })
  const clusterState = () => control.clusterState
  const isStopped = (service: string): boolean => health.containerFault(service) !== undefined
  const responses = new ResponseWatch({ ...saved.stored, membership, clusterState, isStopped, nowMs: boottimeMs })
  undo.add('normal responses', () => responses.close())
  const passed = new PassedChecks(saved.stored)
  undo.add('passed checks', () => passed.close())
  const health = new HealthWatch({
    responses,
    passed,
    host: { ...host, files: { ...host.files, readCa: reloader.checkFiles.readCa } },
    deliversToOwnAddress: (service, isIpv6) => deliveryWatch?.ownAddressFor(service, isIpv6),
    usesAnchor:
      config.floatingIps?.anchors &&
      deliveryWatch &&
      ((service, anchor) => deliveryWatch.overrides.usesAnchor(service, anchor)),
    hasHealthyPeer(name) {
      const { services, known, self } = control.clusterState
      const backends = services.states[services.table.placeOf(name)]?.group.backends
      return known.some(
        (one) => one !== self && one.status === 'alive' && backends?.get(one.index)?.health === 'healthy',
      )
    },
    // The server of a drained service is probably about to be replaced.
    activityOf: (name) => (record.serves(name) ? choice.delivery?.meter.activityOf(name) : undefined),
    completedHandshakes: (service, isIpv6) => deliveryWatch?.answered(service, isIpv6) ?? 0,
    nodeIpv6,
    udpTraffic: choice.delivery && {
      flows: wireServedFlows(wiring, core),
      mayHaveAnswered: (port, sinceMs) => choice.delivery!.mayHaveAnswered(undefined, port, sinceMs),
      isIgnoringSamples: (service) => evidence.isIgnoringUdp(service),
    },
    canRedirectLocalClients: choice.programs !== undefined,
    lastVerdict: (service, isIpv6) => gates.lastVerdict(service, isIpv6),
    config,
    services: reloader.services.current.table,
    control,
    record: {
      setHealth(serving) {
        record.setHealth(serving)
        verdicts.setHealth(serving)
      },
    },
    id: membership.id,
    log,
    shownBy: () => shownBy(control.clusterState.addresses),
    ownOf: (by) => new Map(arrivingNodeIps(by).map(({ address, inner }) => [inner, address])),
    note: (event) => eventLog.note(event),
    isDrained: (service) => record.isDrained(service),
    mayBeStopped: (service) => record.isDrained(service) && !record.standing.isDeploying,
  })
  undo.add('health checks', () => health.stop())
  deliveryWatch?.onFaults((faults) => health.setFaults('delivery', faults))
  const evidence = wireEvidence(wiring, core, deliveryWatch)
  return {
    deliveryWatch,
    health,
    responses,
    evidence,
    nodeIpv6,
    gateStates: gates,
    gates: wireGates(wiring, core, { health, gates, nodeIpv6 }, verdicts.setGated),
  }
}

function wireEvidence(
  { host, membership, undo }: Wiring,
  { control, prober, reachability }: Core,
  deliveryWatch: DeliveryWatch | undefined,
): ClientEvidence {
  const evidence = new ClientEvidence({
    clusterState: () => control.clusterState,
    membership,
    prober,
    routes: reachability.routes,
    diagnosis: control.diagnosis,
    inject: async (syn) => deliveryWatch?.inject(syn),
    nowMs: host.clock.boottimeMs,
  })
  control.onHandshakes((rows) => evidence.observeHandshakes(rows))
  deliveryWatch?.onUdpSample((sample) => evidence.observeUdp(sample))
  undo.add('evidence', () => evidence.close())
  return evidence
}

function wireVerdictFile({ host: { files, bootId }, exits, undo, log, warnings }: Wiring, { control, saved }: Core) {
  const { config, services } = control.clusterState
  const gatedNames = new Set(services.table.all.filter(hasGate).map(({ name }) => name))
  let gated: readonly Verdict[] = saved.verdicts.filter(({ service }) => gatedNames.has(service))
  let others = saved.verdicts.filter(({ service }) => !gatedNames.has(service))
  // If a service is in both lists, the later entry applies.
  const write = () => writeVerdicts(files, config.runtimeDirectory, bootId, [...others, ...gated])
  const harm = 'peers may see a failed check while the daemon restarts'
  const saver = new Saver({ write, about: 'verdicts-file', harm, log, warnings })
  undo.add('verdicts', async () => {
    await saver.stop({ once: true })
    if (exits.request?.exit === 'stop') await writeVerdicts(files, config.runtimeDirectory, bootId, [])
  })
  return {
    inherited: gated,
    setGated: (verdicts: readonly Verdict[]): void => {
      gated = verdicts
      void saver.save()
    },
    setHealth(serving: Serving): void {
      const before = others
      others = unhealthyOf(serving).filter((one) => gated.every(({ service }) => service !== one.service))
      if (!isDeepStrictEqual(others, before)) void saver.save()
    },
  }
}

function wireGates(
  wiring: Wiring,
  { control, reachability, openSocketReader, endConnections, localClients }: Core,
  { health, gates, nodeIpv6 }: Pick<ServiceGatesParts, 'health' | 'gates' | 'nodeIpv6'>,
  save: (verdicts: readonly Verdict[]) => void,
): ServiceGates {
  const { host, choice, eventLog, log } = wiring
  const { record } = control
  const sessions = new SessionSockets(
    wiring.reloader.services.current.table.all,
    () => record.config,
    (scope) => {
      const reader = openSocketReader()
      return reader.list(scope).finally(() => reader.close())
    },
  )

  async function countSessions(service: Service, addresses: readonly string[]): Promise<number | undefined> {
    try {
      return await sessions.count(service, addresses)
    } catch (error) {
      log.warn({ event: 'health', service: service.name, error }, 'failed to count the connections of a service')
      return undefined
    }
  }

  async function endSessions(service: Service, addresses: readonly string[], cause: string): Promise<void> {
    try {
      const { sockets, isSelected } = await sessions.select(service, addresses)
      const { ended, left } = await endConnections({ sockets, isSelected })
      const failed = left > 0 ? `; ${left} had closed already or could not be reset` : ''
      const why = `${service.name}: this node ${cause}, so ${ended} connections were reset${failed}`
      if (ended + left > 0) eventLog.record({ type: 'health', member: record.config.name, why })
      // A server in a container has no socket here, and its local clients have no flow entries.
      await localClients.end(
        [...sockets.shown],
        (one) => one.server === 'here' && sockets.hasServicePort(one.ports & 0xffff),
      )
    } catch (error) {
      log.warn({ event: 'health', service: service.name, error }, 'failed to reset the connections of a service')
    }
  }

  return new ServiceGates({
    clusterState: () => control.clusterState,
    health,
    gates,
    obstacle: () => obstacleOf(choice),
    nodeIpv6,
    links: reachability.links,
    peers: control.peerServices,
    countSessions,
    endSessions,
    publish(verdicts) {
      save(verdicts)
      record.setTerms(advertisedOf(verdicts).terms)
    },
    nowMs: host.clock.boottimeMs,
  })
}

/** Returns a lookup of the IPv6 address at which the servers of services with a gate are reached. */
function nodeIpv6Lookup(host: Host, control: ControlPlane): () => string | undefined {
  const found = new Memo<string | undefined>()
  return () => {
    const { config, services, wanted, plan } = control.clusterState
    if (config.nodeAddressIpv6 !== undefined || !services.table.hasGates) return config.nodeAddressIpv6
    const interfaces = wanted.map((one) => one.interface)
    // Open connections use the address, so keep it if it disappears for a moment.
    return found.get(
      [Math.floor(host.clock.boottimeMs() / IPV6_READ_MS)],
      () => stableIpv6Of(host.interfaces.ipv6Listing(), interfaces, plan.vips) ?? found.value,
    )
  }
}

export function obstacleOf({ programs, delivery }: DatapathChoice): string | undefined {
  if (programs === undefined || delivery === undefined) return 'this node does not use the eBPF datapath'
  if (!delivery.isRecoverable) return 'the daemon lacks CAP_SYS_ADMIN'
  return delivery.hasEgress === false ? 'an interface has no tc egress hook' : undefined
}
