/** What all stages of one daemon share, from its start to its exit. */
import type { ConditionLog } from '../base/conditions/condition-log.ts'
import type { ConfigFile } from '../base/config/keys.ts'
import type { EventLog } from '../base/event-log.ts'
import type { Logger } from '../base/log.ts'
import type { Warnings } from '../base/warnings.ts'
import type { Host } from '../host/host.ts'
import type { ExitRequests } from '../host/process/exits.ts'
import type { EarlyStart } from './start/early-start.ts'
import type { Reloader } from './reload/reload.ts'
import type { UndoList } from './undo-list.ts'

export interface ConfigSource {
  readonly path: string
  /** Reads the file, and applies the daemon's environment and flags. */
  readonly read: () => ConfigFile
}

export interface DaemonContext {
  readonly host: Host
  readonly reloader: Reloader
  readonly configSource: ConfigSource
  /** The early start, if the datapath is already forwarding packets. */
  readonly early: EarlyStart | undefined
  readonly exits: ExitRequests
  readonly undo: UndoList
  readonly eventLog: EventLog
  readonly conditionLog: ConditionLog
  readonly log: Logger
  readonly warnings: Warnings
}
