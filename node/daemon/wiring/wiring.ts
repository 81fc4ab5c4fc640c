/** The inputs that the wiring of every feature shares. */
import type { Membership } from '../../../gossip/types.ts'
import type { Config } from '../../base/config/keys.ts'
import type { DaemonContext } from '../context.ts'
import type { Joined } from '../start/join.ts'

export interface Wiring extends DaemonContext, Joined {
  /** The configuration at startup. `reloader` has the active one. */
  readonly config: Config
  readonly membership: Membership
}
