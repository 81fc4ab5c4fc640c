/**
 * Chooses the engine that passes the packets, and makes it. The two engines differ in what decides ahead of the worker: the
 * programs of the bpf engine, or the tun engine's bypass. `datapath.engine: auto` takes the programs unless the configuration
 * wants what only the tun engine can do, or this host does not run them; then it says why, in one sentence for log,
 * `dpr status` and `dpr doctor`.
 */
import { Delivery } from '../../datapath/delivery/delivery.ts'
import { DatapathError } from '../../datapath/errors.ts'
import { type BypassMaps, BypassProgram } from '../../datapath/kernel/bypass.ts'
import { Programs } from '../../datapath/kernel/programs.ts'
import type { Config } from '../config/keys.ts'
import { sentenceOf } from '../errors.ts'
import type { Logger } from '../log.ts'
import type { KernelMaps } from '../../datapath/kernel/kernel-channel.ts'
import { awaitsMembersMs } from '../members/members-file.ts'
import { hkdfSync } from 'node:crypto'
import { TunEngine } from '../../datapath/tun/tun-engine.ts'
import { engineLink, workersOf, type HostAttachment } from '../control/host-facts.ts'
import type { ClusterKeys } from '../members/cluster-keys.ts'
import { GARP_SCHEDULE_MS, GARP_EVERY_MS } from '../constants.ts'

const HASH_KEY_BYTES = 16
/** Size of the translation table on a node with VIPs only, which needs it just for other nodes' node IPs. */
const VIP_TRANSLATIONS = 65_536

export interface EngineChoice {
  /** Programs that decide ahead of the worker, open already. */
  classifier: BypassProgram | Programs
  /** Maps of the classifier that the engine needs. */
  maps: { bypass?: BypassMaps } | { kernel: KernelMaps }
  /** Transparent delivery, open already; undefined where the host cannot run it, and with addressing `nat`. */
  delivery: Delivery | undefined
  /** Why the tun engine runs though nobody has asked for it. */
  reason?: string
}

/**
 * Chooses an engine by the configuration and by what this host can run.
 * @param interfaces indices of the interfaces on which a daemon before this one may have left its programs
 * @throws DatapathError E_NO_BPF, E_NO_LIBBPF if the configuration asks for the bpf engine and for no other
 */
export function chooseEngine(config: Config, interfaces: readonly number[], log: Logger): EngineChoice {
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
  const isNodeIp = publishNodeAddress === true || publishedRanges.length === 0
  try {
    return new Delivery(interfaces, Math.min(datapath.flowTableEntries, isNodeIp ? Infinity : VIP_TRANSLATIONS))
  } catch (error) {
    if (!(error instanceof DatapathError)) throw error
    log.info(
      { event: 'delivery', reason: error.message },
      'no transparent delivery: its eBPF programs cannot be loaded',
    )
    return undefined
  }
}

type ClassifierChoice = Omit<EngineChoice, 'delivery'>

function chooseClassifier(
  config: Config,
  interfaces: readonly number[],
  delivery: Delivery | undefined,
  log: Logger,
): ClassifierChoice {
  const { engine, hook, flowTableEntries, unprovenShare } = config.datapath
  if (engine === 'tun') return withBypass(config, delivery, log)
  const wish = wishForTun(config)
  if (wish !== undefined) {
    const reason = `${wish}; nothing needs to be done`
    log.info({ event: 'engine', reason }, 'the tun engine runs')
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
    if (engine === 'bpf' || !(error instanceof DatapathError)) throw error
    const { code, remedy } = error
    log.warn({ event: 'engine', code, reason: error.message, remedy }, 'the tun engine runs, for the bpf engine cannot')
    return { ...withBypass(config, delivery, log), reason: sentenceOf(error) }
  }
}

function withBypass({ datapath }: Config, delivery: Delivery | undefined, log: Logger): ClassifierChoice {
  const classifier = new BypassProgram(datapath.bypass, log)
  return { classifier, maps: classifier.open(delivery?.maps.meter) }
}

/** Says which settings only the tun engine can fulfil; undefined: none, or an engine is named: `bpf` refuses or ignores them. */
export function wishForTun({ addressing, datapath }: Pick<Config, 'addressing' | 'datapath'>): string | undefined {
  const { engine, workers, bypass } = datapath
  if (engine !== 'auto') return undefined
  const wishes = [
    addressing === 'nat' && 'addressing is nat',
    workers !== 'auto' && workers !== 1 && `datapath.workers is ${workers}`,
    !bypass && 'datapath.bypass is false',
  ].filter((wish) => wish !== false)
  return wishes.length === 0 ? undefined : `${wishes.join(' and ')}, which takes the tun engine`
}

/** Makes the engine, not open yet, with what it has to know before it hears of the cluster. */
export function createEngine(
  config: Config,
  attachments: readonly HostAttachment[],
  keys: ClusterKeys,
  { classifier, maps, delivery }: EngineChoice,
): TunEngine {
  // The hash key comes from the cluster key of the start, and is kept until the next: a change of keys must not move flows.
  const hashKey = new Uint8Array(hkdfSync('sha256', keys.secret, '', 'dpr flow hash', HASH_KEY_BYTES))
  return new TunEngine({
    device: config.datapath.device,
    links: attachments.map(engineLink),
    flowTableEntries: config.datapath.flowTableEntries,
    unprovenShare: config.datapath.unprovenShare,
    queueFrames: config.datapath.queueFrames,
    announce: { scheduleMs: GARP_SCHEDULE_MS, everyMs: GARP_EVERY_MS },
    hashKey,
    probeKeys: keys.probeKeys,
    ...maps,
    meter: delivery?.maps.meter,
    workers: classifier instanceof Programs ? 1 : workersOf(config),
  })
}
