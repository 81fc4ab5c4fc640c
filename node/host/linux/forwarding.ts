/**
 * Selects and creates the datapath. Both datapaths run eBPF code before packets reach the user space packet thread. The
 * eBPF datapath runs the full forwarding programs, and the TUN datapath runs only a bypass for local flows.
 * `datapath.engine: auto` selects eBPF unless the configuration needs a TUN-only feature or the host cannot load the
 * programs. The reason for a fallback appears in the log, `dpr status` and `dpr doctor`.
 */
import { translationEntriesFor } from '../../../datapath/delivery/table-size.ts'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { createHostSetup } from '../../../datapath/host/host-setup.ts'
import { createKernelArpFallback } from '../../../datapath/host/interfaces.ts'
import { LoopbackProgram } from '../../../datapath/host/loopback-hook.ts'
import { LocalRouteMap } from '../../../datapath/delivery/local-routes.ts'
import { createFallbackDecap } from '../../../datapath/kernel/fallback.ts'
import { FloatingFilter } from '../../../datapath/kernel/floating-filter.ts'
import type { KernelMaps } from '../../../datapath/kernel/state/kernel-memory.ts'
import { UdpTunnels } from '../../../datapath/kernel/udp-tunnels.ts'
import { HostError } from '../../../system/errors.ts'
import { BypassProgram, type BypassMaps } from '../../../datapath/kernel/bypass.ts'
import { inheritedFlowEntries, Programs } from '../../../datapath/kernel/programs.ts'
import { pushTrigger } from '../../../datapath/kernel/push-trigger.ts'
import { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { interfaceIndex } from '../../../system/linux/libc.ts'
import { formatIpv6, ipNumber } from '../../../system/ip/ip-text.ts'
import { LinkTable, readIpv6Addresses } from '../../../system/linux/links.ts'
import { defaultInterface, ipv6GatewaysOf } from '../../../system/linux/routes.ts'
import type { Config } from '../../base/config/keys.ts'
import { tunRequirement } from '../../base/config/tun-requirement.ts'
import { sentenceOf } from '../../base/errors.ts'
import type { Logger } from '../../base/log.ts'
import type { DatapathChoice, Forwarding, DatapathRequest } from '../forwarding.ts'
import { workersOf } from '../links/host-table.ts'
import { localRoutesOf } from '../links/local-routes.ts'
import { accessTable } from './access-table.ts'
import { flowTableEntriesFor } from '../../../datapath/flows/table-size.ts'

/** Leaves space for half-open flows, and for an uneven split between the TUN workers. */
const ENTRIES_PER_SAVED_FLOW = 1.5

interface ClassifierChoice {
  /** The loaded eBPF programs that classify packets ahead of the packet thread. */
  classifier: BypassProgram | Programs
  /** The classifier's eBPF maps that the packet thread uses. */
  maps: { bypass?: BypassMaps } | { kernel: KernelMaps }
  reason?: string
}

type SizedRequest = DatapathRequest & { flowTableEntries: number }

export const linuxForwarding: Forwarding = {
  choose(given) {
    const request = { ...given, flowTableEntries: flowTableEntriesOf(given) }
    const delivery = openDelivery(request)
    try {
      return choiceOf(request, chooseClassifier(request, delivery), delivery)
    } catch (error) {
      delivery?.close()
      throw error
    }
  },
  arpFallback: () => createKernelArpFallback(createCommands()),
  fallbackDecap: createFallbackDecap,
  accessTable,
  udpTunnels: (options) => new UdpTunnels(options),
  floatingFilter: (device) => new FloatingFilter(() => interfaceIndex(device)),
}

/** Without the key, a restart never makes the table too small for the flows that it inherits. */
function flowTableEntriesOf({ config, interfaces, savedFlows = 0 }: DatapathRequest): number {
  const forSaved = 2 ** Math.ceil(Math.log2(savedFlows * ENTRIES_PER_SAVED_FLOW))
  return config.datapath.flowTableEntries ?? Math.max(flowTableEntriesFor(), inheritedFlowEntries(interfaces), forSaved)
}

function choiceOf(
  { config, flowTableEntries, log }: SizedRequest,
  { classifier, maps, reason }: ClassifierChoice,
  delivery: Delivery | undefined,
): DatapathChoice {
  const programs = classifier instanceof Programs ? classifier : undefined
  return {
    programs,
    reason,
    isFallback: reason !== undefined && tunRequirement(config) === undefined,
    delivery,
    transparent: delivery,
    push: programs && delivery?.pushTable(pushTrigger(programs.fd('dpr_push')!)),
    status: () => classifier.status(),
    createDatapath(settings) {
      const workers = programs ? 1 : workersOf(config)
      return new WorkerDatapath({ ...settings, ...maps, flowTableEntries, meter: delivery?.maps.meter, workers })
    },
    createSetup() {
      const { runtimeDirectory, datapath } = config
      const loopbackProgram = delivery && programs && loopbackProgramOf(programs, delivery, config)
      return createHostSetup({ runtimeDirectory, device: datapath.device, log, classifier, delivery, loopbackProgram })
    },
    close() {
      classifier.close()
      delivery?.close()
    },
  }
}

function loopbackProgramOf(programs: Programs, { table }: Delivery, config: Config): LoopbackProgram {
  const flows = programs.isContinued ? table.localFlows().filter(({ client, vip }) => client === vip) : []
  const sources = new Set(flows.map(({ vip, onWire }) => `${vip} ${onWire.client}`))
  return new LoopbackProgram(programs.fd('dpr_loopback')!, new LocalRouteMap(programs.localRoutes!), (plan) =>
    localRoutesOf(plan, config, {
      links: new LinkTable().read(),
      ipv6Listing: readIpv6Addresses(),
      uplink: defaultInterface(),
      isInheritedSource: (vip, source) => sources.has(`${ipNumber(vip)} ${ipNumber(source)}`),
      ipv6GatewayOf: (name) => ipv6GatewaysOf(name).map((bytes) => formatIpv6(bytes))[0],
    }),
  )
}

function openDelivery({ config, interfaces, flowTableEntries, log }: SizedRequest): Delivery | undefined {
  const { addressing, datapath, publishedRanges, publishNodeAddress } = config
  if (addressing === 'nat') return undefined
  const isNodeIp = publishNodeAddress === true || (publishedRanges.length === 0 && config.floatingIps === undefined)
  try {
    const anchors = config.floatingIps?.anchors ?? {}
    const mayTranslateAll = isNodeIp || Object.keys(anchors).length > 0
    const delivery = new Delivery(
      interfaces,
      datapath.translationEntries ?? translationEntriesFor(flowTableEntries, mayTranslateAll),
    )
    delivery.table.setAnchors(anchors)
    if (datapath.translationEntries !== undefined && delivery.keptEntries !== undefined) {
      log.warn(
        { event: 'delivery' },
        `the restart kept the translation table with its ${delivery.keptEntries} entries. To apply ` +
          `\`datapath.translationEntries: ${datapath.translationEntries}\`, run \`dpr node stop\` and start the daemon`,
      )
    }
    return delivery
  } catch (error) {
    if (!(error instanceof HostError)) throw error
    log.info(
      { event: 'delivery', reason: error.message },
      'transparent delivery is disabled because its eBPF programs cannot be loaded',
    )
    return undefined
  }
}

function chooseClassifier(
  { config, interfaces, flowTableEntries, awaitsMembersMs, log }: SizedRequest,
  delivery: Delivery | undefined,
): ClassifierChoice {
  const { engine: datapath, hook } = config.datapath
  if (datapath === 'tun') return withBypass(config, delivery, log)
  const requirement = tunRequirement(config)
  if (requirement !== undefined) {
    const reason = `${requirement}; nothing needs to be done`
    log.info({ event: 'engine', reason }, 'using the TUN datapath')
    return { ...withBypass(config, delivery, log), reason }
  }
  const programs = new Programs({
    flowTableEntries,
    hook,
    awaitsMembersMs,
    deliveryMaps: delivery?.maps,
    log,
  })
  try {
    return { classifier: programs, maps: programs.open(interfaces) }
  } catch (error) {
    if (datapath === 'bpf' || !(error instanceof HostError)) throw error
    const { code, remedy } = error
    log.warn(
      { event: 'engine', code, reason: error.message, remedy },
      'eBPF datapath unavailable; falling back to the TUN datapath',
    )
    return { ...withBypass(config, delivery, log), reason: sentenceOf(error) }
  }
}

function withBypass({ datapath }: Config, delivery: Delivery | undefined, log: Logger): ClassifierChoice {
  const classifier = new BypassProgram(datapath.bypass, log)
  return { classifier, maps: classifier.open(delivery?.bypassMaps) }
}
