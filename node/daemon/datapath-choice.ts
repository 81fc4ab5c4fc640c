/**
 * Selects and creates the datapath. Both datapaths run eBPF code before packets reach the user space packet thread. The
 * eBPF datapath runs the full forwarding programs, and the TUN datapath runs only a bypass for local flows.
 * `datapath.engine: auto` selects eBPF unless the configuration needs a TUN-only feature or the host cannot load the
 * programs. The reason for a fallback appears in the log, `dpr status` and `dpr doctor`.
 */
import { Delivery } from '../../datapath/delivery/delivery.ts'
import { HostError } from '../../system/errors.ts'
import { BypassProgram, type BypassMaps } from '../../datapath/kernel/bypass.ts'
import { Programs } from '../../datapath/kernel/programs.ts'
import type { KernelMaps } from '../../datapath/kernel/state/kernel-channel.ts'
import { WorkerDatapath } from '../../datapath/tun/worker-datapath.ts'
import type { Config } from '../base/config/keys.ts'
import { tunRequirement } from '../base/config/tun-requirement.ts'
import { sentenceOf } from '../base/errors.ts'
import type { Logger } from '../base/log.ts'
import { awaitsMembersMs } from '../features/members/members-file.ts'
import { hkdfSync } from 'node:crypto'
import { datapathLink, workersOf, type HostAttachment } from '../host/links/host-facts.ts'
import type { ClusterKeys } from '../features/members/cluster-keys.ts'
import { GARP_SCHEDULE_MS, GARP_EVERY_MS } from '../base/constants.ts'

const HASH_KEY_BYTES = 16
/**
 * Size of the address translation table on a node whose clients connect only to VIPs. The table can be small, because
 * the node translates only flows that peers redirect from their node IPs.
 */
const VIP_TRANSLATIONS = 65_536

export interface DatapathChoice {
  /** The loaded eBPF programs that classify packets ahead of the packet thread. */
  classifier: BypassProgram | Programs
  /** The classifier's eBPF maps that the packet thread uses. */
  maps: { bypass?: BypassMaps } | { kernel: KernelMaps }
  /**
   * The loaded eBPF programs that deliver packets to the local network stack. Undefined if the host cannot load them,
   * and in NAT mode.
   */
  delivery: Delivery | undefined
  /** Why `auto` selected the TUN datapath. */
  reason?: string
}

/**
 * Selects the datapath from the configuration and the host's capabilities.
 * @param interfaces indices of the interfaces on which a previous daemon may have left eBPF programs attached
 * @throws HostError E_NO_BPF, E_NO_LIBBPF if `datapath.engine` is `bpf` and the programs cannot be loaded
 */
export function chooseDatapath(config: Config, interfaces: readonly number[], log: Logger): DatapathChoice {
  const delivery = openDelivery(config, interfaces, log)
  try {
    return { ...chooseClassifier(config, interfaces, delivery, log), delivery }
  } catch (error) {
    delivery?.close()
    throw error
  }
}

function openDelivery(config: Config, interfaces: readonly number[], log: Logger): Delivery | undefined {
  const { addressing, datapath, publishedRanges, publishNodeAddress } = config
  if (addressing === 'nat') return undefined
  const isNodeIp = publishNodeAddress === true || (publishedRanges.length === 0 && config.floatingIps === undefined)
  try {
    return new Delivery(interfaces, Math.min(datapath.flowTableEntries, isNodeIp ? Infinity : VIP_TRANSLATIONS))
  } catch (error) {
    if (!(error instanceof HostError)) throw error
    log.info(
      { event: 'delivery', reason: error.message },
      'transparent delivery is disabled because its eBPF programs cannot be loaded',
    )
    return undefined
  }
}

type ClassifierChoice = Omit<DatapathChoice, 'delivery'>

function chooseClassifier(
  config: Config,
  interfaces: readonly number[],
  delivery: Delivery | undefined,
  log: Logger,
): ClassifierChoice {
  const { engine: datapath, hook, flowTableEntries, unprovenShare } = config.datapath
  if (datapath === 'tun') return withBypass(config, delivery, log)
  const requirement = tunRequirement(config)
  if (requirement !== undefined) {
    // Do not reword the end of this text. Peers, including older versions, match on it (hosts/problems.ts).
    const reason = `${requirement}; nothing needs to be done`
    log.info({ event: 'engine', reason }, 'using the TUN datapath')
    return { ...withBypass(config, delivery, log), reason }
  }
  const programs = new Programs({
    flowTableEntries,
    unprovenShare,
    hook,
    awaitsMembersMs: awaitsMembersMs(config),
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

/** Creates the datapath from the static configuration, without opening it. */
export function createDatapath(
  config: Config,
  attachments: readonly HostAttachment[],
  keys: ClusterKeys,
  { classifier, maps, delivery }: DatapathChoice,
): WorkerDatapath {
  return new WorkerDatapath({
    device: config.datapath.device,
    links: attachments.map(datapathLink),
    flowTableEntries: config.datapath.flowTableEntries,
    unprovenShare: config.datapath.unprovenShare,
    queueFrames: config.datapath.queueFrames,
    announce: { scheduleMs: GARP_SCHEDULE_MS, everyMs: GARP_EVERY_MS },
    hashKey: hashKeyOf(keys),
    probeKeys: keys.probeKeys,
    ...maps,
    meter: delivery?.maps.meter,
    workers: classifier instanceof Programs ? 1 : workersOf(config),
  })
}

/** Derives the flow hash key. A daemon uses the keys that it started with, so that a key rotation moves no flows. */
export function hashKeyOf({ secret }: ClusterKeys): Uint8Array {
  return new Uint8Array(hkdfSync('sha256', secret, '', 'dpr flow hash', HASH_KEY_BYTES))
}
