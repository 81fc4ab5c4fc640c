/** The daemon's own process: its log, signals, supervisor and resources. */
import type { Environment } from '../base/config/config.ts'
import type { Config } from '../base/config/keys.ts'
import type { Logger } from '../base/log.ts'
import type { MemoryJson } from '../base/schema/control-api.ts'
import type { SingleInstance } from './process/single-instance.ts'
import type { Supervisor } from './process/supervisor.ts'

export interface HostProcess {
  readonly pid: number
  readonly env: Environment
  readonly supervisor: Supervisor
  readonly createLogger: (settings: Config['log']) => Logger
  /** Checks for the privileges and tools that the daemon needs, and for programs of an old release. @throws HostError */
  readonly preflight: () => Promise<void>
  /** Acquires the single-instance lock. @throws NodeError E_ALREADY_RUNNING */
  readonly lock: () => Promise<SingleInstance>
  /** Adds a listener for the lifetime of the process. A signal may have several. */
  readonly onSignal: (signal: 'SIGTERM' | 'SIGINT' | 'SIGHUP', listener: () => void) => void
  readonly onUncaught: (listener: (error: unknown) => void) => void
  /** Whether the process has a terminal, in which case SIGHUP means that the terminal has closed. */
  readonly isAtTerminal: () => boolean
  /** Whether the host is shutting down, in which case no later daemon can resume connections. */
  readonly isHostShuttingDown: () => Promise<boolean>
  /**
   * Prints a fatal error and ends the process without cleanup.
   * @param isHung whether a packet thread hangs, so that the exit must not wait for it
   */
  readonly die: (error: unknown, isHung: boolean) => void
}

export interface ResourceReading {
  /** Open file descriptors and their limit. `none` if all are in use; undefined if unknown. */
  descriptors: { open: number; max: number } | 'none' | undefined
  /** Free space on each readable file system. `files` is the number of free inodes; undefined if unlimited. */
  free: readonly { path: string; bytes: number; files: number | undefined }[]
}

export interface ProcessFigures {
  userSeconds: number
  systemSeconds: number
  residentBytes: number
  heapUsedBytes: number
  heapTotalBytes: number
  externalBytes: number
  startedSeconds: number
}

export interface HostResources {
  /** Raises the CPU priority and lowers the OOM score. @returns the error on failure */
  readonly raisePriority: () => string | undefined
  /** Reads the use of file descriptors, and the free space in these directories. Never rejects. */
  readonly read: (directories: readonly string[]) => Promise<ResourceReading>
  /** CPU time and memory, for metrics. */
  readonly figures: () => ProcessFigures
  /** All memory of the node. Costly. @param wireguardDevice the device of `wireguard-go`, if that is in use */
  readonly memory: (wireguardDevice: string | undefined) => MemoryJson | undefined
  readonly residentBytes: () => number
  /** Returns free pages to the kernel. */
  readonly trimHeap: () => void
  /** Collects garbage, and then returns the free pages. */
  readonly releaseMemory: () => Promise<void>
  /** Drops the pages of the executable that only the startup needed. */
  readonly releaseProgramPages: () => Promise<void>
}
