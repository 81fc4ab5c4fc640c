/** The interface between the daemon and a source that provides services and VIPs at run time. */
import type { Membership } from '../../../gossip/types.ts'
import type { Environment } from '../../base/config/config.ts'
import type { Config } from '../../base/config/keys.ts'
import type { Logger } from '../../base/log.ts'
import type { Forgetting } from '../members/forgetting.ts'
import type { ServiceStore } from '../../state/services/store.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import type { Warnings } from '../../base/warnings.ts'

export interface SourceOptions {
  config: Config
  /** The source keeps this store up to date. */
  services: ServiceStore
  env: Environment
  log: Logger
  warnings: Warnings
}

export interface SourceParts {
  membership: Pick<Membership, 'members' | 'version' | 'discovered' | 'ask' | 'onAsk'>
  control: { readonly clusterState: ClusterState }
  forgetting: Pick<Forgetting, 'forget'>
  /** Applies the store and the current result of `over`. @throws if the member record has no space for the VIPs */
  changed: () => void
  /** Rereads the configuration and the cluster key. */
  reload: () => void
}

export interface ServiceSource {
  /** Resolves when the cluster key is in its file, the store is filled and `over` can be used. */
  open(aborted: AbortSignal): Promise<void>
  /** Returns the configuration with the source's VIPs; the same object as long as nothing changes. */
  over(configured: Config): Config
  /** Called when the node is serving. From then on, `tick` is called in every control loop interval. */
  follow(parts: SourceParts): void
  tick(): void
  /** Whether the supervisor will start no further daemon, so that SIGTERM means a stop. False if unknown. */
  checkUninstalled(): Promise<boolean>
  /** Called when a restart has been advertised. Resolves when the daemon may exit. */
  handOver(): Promise<void>
  close(isStop: boolean): Promise<void>
}
