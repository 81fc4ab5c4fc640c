/**
 * Saves the TUN datapath's flows, snapshot and host plan across a daemon restart. The next daemon uses them to resume
 * forwarding before it has joined the cluster (early-start.ts). The file is in the runtime directory, is read only
 * once, and is valid only for the current boot. If it is unusable, the daemon does a cold start.
 */
import { join } from 'node:path'
import { deserialize, serialize } from 'node:v8'
import type { FlowAccess } from '../../datapath/flows/access.ts'
import type { HandoffFlows } from '../../datapath/flows/transfer.ts'
import type { HostPlan } from '../../datapath/host/plan.ts'
import { UntrustedFile } from '../../system/files/stored-file.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import { removeSessionFile } from '../features/flows/sync/session-file.ts'
import type { Files } from '../host/files.ts'
import { fromFileNames, toFileNames } from './datapath-format.ts'
import { hasValidShape } from './datapath-shape.ts'

const FILE = 'datapath.bin'
/** File format version. Increment it on every incompatible change. */
const FORMAT = 1
/** Maximum file size. A million flows take 24 MB. */
const BYTES_MAX = 256 * 1_024 * 1_024
/** Flows requested per page. The datapath may return fewer. */
const PAGE_FLOWS = 2_048

export interface SavedDatapath {
  snapshot: Snapshot
  plan: HostPlan
  /** Index and MAC address of each interface in the snapshot, in snapshot order. */
  macs: readonly string[]
  flows: readonly HandoffFlows[]
}

interface Stored extends SavedDatapath {
  format: number
  bootId: string
  /** When the restart lease expires and peers stop waiting for this node, in ms of CLOCK_BOOTTIME. */
  untilMs: number
}

/** Exports all flows from the datapath in the flow handoff format. */
export async function exportAll(datapath: Pick<FlowAccess, 'exportFlows'>, nowMs: number): Promise<HandoffFlows[]> {
  const pages: HandoffFlows[] = []
  for (let from = 0; from >= 0;) {
    const page = await datapath.exportFlows({ filter: {}, from, limit: PAGE_FLOWS })
    const { protocol, client, vip, ports, state, destination, generation, ids, udpTimes } = page
    if (client.length > 0) {
      const flows = { protocol, client, vip, ports, state, destination, generation }
      pages.push({ word: 'rewriter', sinceMs: nowMs, ...flows, ...(ids && { ids }), ...(udpTimes && { udpTimes }) })
    }
    from = page.next
  }
  return pages
}

export function saveDatapath(
  files: Files,
  directory: string,
  bootId: string,
  untilMs: number,
  left: SavedDatapath,
): Promise<void> {
  const path = join(directory, FILE)
  const stored: Stored = { ...left, format: FORMAT, bootId, untilMs }
  return files.replace(path, serialize(toFileNames(stored)), 0o600)
}

/** Removes the file, and the UDP sessions of a crashed daemon. Called when all host changes are reverted. */
export async function forgetDatapath(files: Files, directory: string): Promise<void> {
  await files.remove(join(directory, FILE))
  await removeSessionFile(files, directory)
}

/**
 * Reads and deletes the file, so that a file that crashes the daemon is not used twice.
 * @returns undefined if the file is missing, invalid or expired
 */
export async function takeDatapath(
  files: Files,
  directory: string,
  bootId: string,
  nowMs: number,
): Promise<(SavedDatapath & Pick<Stored, 'untilMs'>) | undefined> {
  const path = join(directory, FILE)
  let isTrusted = true
  try {
    const stored = fromFileNames(deserialize(files.read(path, BYTES_MAX))) as Stored
    const isOurs = stored.format === FORMAT && stored.bootId === bootId
    return isOurs && hasValidShape(stored) && nowMs < stored.untilMs ? stored : undefined
  } catch (error) {
    isTrusted = !(error instanceof UntrustedFile)
    return undefined
  } finally {
    if (isTrusted) await files.remove(path)
  }
}
