/** The host's packet path: the datapath, the changes that steer packets to it, and the filters around it. */
import type { Datapath } from '../../datapath/datapath.ts'
import type { Delivery } from '../../datapath/delivery/delivery.ts'
import type { FlowAccess } from '../../datapath/flows/access.ts'
import type { HostSetup } from '../../datapath/host/host-setup.ts'
import type { KernelArpFallback } from '../../datapath/host/interfaces.ts'
import type { FallbackDecap } from '../../datapath/kernel/fallback.ts'
import type { FloatingFilter } from '../../datapath/kernel/floating-filter.ts'
import type { ClassifierStatus } from '../../datapath/kernel/loader/classifier.ts'
import type { Programs } from '../../datapath/kernel/programs.ts'
import type { UdpTunnelsOptions, UdpTunnels } from '../../datapath/kernel/udp-tunnels.ts'
import type { PushTable } from '../../datapath/requests/push-table.ts'
import type { WorkerDatapath, WorkerDatapathOptions } from '../../datapath/tun/worker-datapath.ts'
import type { Config } from '../base/config/keys.ts'
import type { Logger } from '../base/log.ts'
import type { AccessTable } from './boot/access-plan.ts'

export type HostDatapath = Datapath &
  FlowAccess &
  Pick<
    WorkerDatapath,
    | 'kind'
    | 'open'
    | 'close'
    | 'onFailure'
    | 'deviceMac'
    | 'workers'
    | 'setProbeKeys'
    | 'setPlacementKey'
    | 'sendTestProbes'
    | 'testArrivals'
  >

/** The options that the daemon computes. The host adds its eBPF maps, the table size and the packet threads. */
export type DatapathSettings = Pick<
  WorkerDatapathOptions,
  'device' | 'links' | 'announce' | 'hashKey' | 'placementKey' | 'probeKeys'
>

/** The gates and the request meter, which act where packets enter the local network stack. */
export type LocalDelivery = Pick<Delivery, 'slots' | 'meter' | 'isRecoverable' | 'hasEgress' | 'releaseDevice'> & {
  mayHaveAnswered(client: number | undefined, servicePort: number, sinceMs: number): boolean
}

/** The selected datapath with its loaded programs. */
export interface DatapathChoice {
  /** State of the eBPF datapath; undefined with the TUN datapath. */
  readonly programs: Pick<Programs, 'hook' | 'isContinued' | 'isRecreated'> | undefined
  /** Why `auto` selected the TUN datapath. */
  readonly reason?: string | undefined
  /** Whether that reason is a failure of the eBPF datapath, and not a setting. */
  readonly isFallback?: boolean | undefined
  /** Undefined if the host cannot load the delivery programs, and in NAT mode. */
  readonly delivery: LocalDelivery | undefined
  /** The address translation and the delivery variants of those programs. A host may offer `delivery` without them. */
  readonly transparent?: Delivery | undefined
  /** Needs the eBPF datapath and `delivery`. */
  readonly push?: PushTable | undefined
  /** Whether packets are classified in the kernel, ahead of the packet thread. */
  status(): ClassifierStatus
  /** Creates the datapath without opening it. */
  createDatapath(settings: DatapathSettings): HostDatapath
  /** Creates the object that applies and reverts the host changes. */
  createSetup(): HostSetup
  /** Releases the programs. Those that are attached stay in the kernel. */
  close(): void
}

export interface DatapathRequest {
  config: Config
  /** Indices of the interfaces on which a previous daemon may have left eBPF programs attached. */
  interfaces: readonly number[]
  /** Number of flows that a previous TUN datapath has saved. */
  savedFlows?: number
  /** Time after a start in which known peers may not have been rediscovered yet. */
  awaitsMembersMs: number
  log: Logger
}

export type FloatingIpFilter = Pick<
  FloatingFilter,
  'attach' | 'isMissing' | 'set' | 'setPorts' | 'takeArrivals' | 'close'
>

export interface Forwarding {
  /**
   * Selects the datapath from the configuration and the host's capabilities.
   * @throws HostError E_NO_BPF, E_NO_LIBBPF if `datapath.engine` is `bpf` and the programs cannot be loaded
   */
  choose(request: DatapathRequest): DatapathChoice
  /** Lets the kernel answer ARP for VIPs during a restart. */
  arpFallback(): KernelArpFallback
  /** Decapsulates tunnel packets while no daemon runs. */
  fallbackDecap(restored: string | undefined, hasDelivery: boolean): FallbackDecap
  /** Enforces the access lists while no datapath does. Absent on a host without nftables. */
  accessTable?(runtimeDirectory: string): AccessTable
  /** Wraps tunnel packets in UDP. */
  udpTunnels(options: UdpTunnelsOptions): Pick<UdpTunnels, 'attach' | 'isMissing' | 'setMembers' | 'close'>
  /** Observes and rewrites the packets of floating IPs. @param device name of the TUN device @throws HostError */
  floatingFilter(device: string): FloatingIpFilter
}
