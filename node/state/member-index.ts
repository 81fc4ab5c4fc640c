/**
 * Assigns each node a small integer index, which the datapath's flow entries and backend rings store instead of the
 * node id. Each index has a generation number. The generation increases when the index is reassigned, so that old flow
 * entries never point to the new node. It also increases when the node's host reboots (new boot id), because a reboot
 * ends all flows on that host. The number of indices is limited.
 */
import { join } from 'node:path'
import { z } from 'zod'
import { MEMBERS_MAX } from '../../datapath/snapshot.ts'
import type { Member } from '../../gossip/types.ts'
import type { Files } from '../host/files.ts'
import { readJsonFile } from '../host/files/json-file.ts'
import { Saver, type SaverOptions } from '../host/files/saver.ts'
import type { ProbedMode } from './path-choice.ts'

export interface IndexedMember {
  index: number
  generation: number
  /** Generation at which the node got this index. `generation` also increases with every reboot of its host. */
  firstGeneration: number
}

/** A node index as persisted across a daemon restart, during which the datapath keeps its flow entries. */
export interface KeptIndex extends IndexedMember {
  id: string
  bootId: string
  /** Incarnation of the first member record seen with this boot id. */
  incarnation: number
  /**
   * The last forwarding mode that probes confirmed as working. The next daemon continues with it. Otherwise the first
   * probe reply would decide, and a brief switch to the tunnel drops full-size packets.
   */
  workingMode?: ProbedMode | undefined
  /** Whether the node could serve IPv6 before its daemon began to start. */
  hadIpv6?: boolean | undefined
}

export class MemberIndex {
  readonly #max: number
  readonly #byId = new Map<string, Omit<KeptIndex, 'id'>>()
  readonly #generations: number[] = []
  readonly #free: number[] = []
  /** Nodes that the previous daemon knew and this daemon has not seen yet. */
  readonly #awaited = new Set<string>()
  /** Incremented on every change. */
  version = 0

  /**
   * @param max maximum number of indices, equal to the size of the datapath's node arrays
   * @param kept indices from the previous daemon; they stay reserved until their nodes are seen again or `giveUp` is
   * called
   */
  constructor(max: number, kept: readonly KeptIndex[] = []) {
    this.#max = max
    for (const { id, ...known } of kept) {
      const { index, generation } = known
      this.#byId.set(id, Object.freeze(known))
      this.#awaited.add(id)
      this.#generations[index] = generation
    }
    for (let index = 0; index < this.#generations.length; index++) {
      if (this.#generations[index] !== undefined) continue
      this.#generations[index] = 0
      this.#free.push(index)
    }
  }

  /**
   * Returns the node's index and allocates one if needed; undefined if all indices are in use. A changed boot id is
   * treated as a reboot only if the record is not older than the known one, because right after startup a peer may
   * gossip an outdated record.
   * @param bootId boot id of the node's host
   * @param incarnation incarnation of the member record that contains `bootId`
   */
  take(id: string, bootId: string, incarnation: number): IndexedMember | undefined {
    const known = this.#byId.get(id)
    this.#awaited.delete(id)
    if (known !== undefined) {
      const isRestart = known.bootId !== bootId && incarnation >= known.incarnation
      return isRestart ? this.#give(id, { ...known, generation: known.generation + 1, bootId, incarnation }) : known
    }
    const index = this.#free.shift() ?? this.#generations.length
    if (index >= this.#max) return undefined
    const generation = (this.#generations[index] ?? 0) + 1
    return this.#give(id, { index, generation, firstGeneration: generation, bootId, incarnation })
  }

  #give(id: string, given: Omit<KeptIndex, 'id'>): IndexedMember {
    this.#generations[given.index] = given.generation
    this.#byId.set(id, Object.freeze(given))
    this.version++
    return given
  }

  get(id: string): IndexedMember | undefined {
    return this.#byId.get(id)
  }

  workingMode(id: string): ProbedMode | undefined {
    return this.#byId.get(id)?.workingMode
  }

  setWorkingMode(id: string, workingMode: ProbedMode): void {
    const known = this.#byId.get(id)
    if (known !== undefined && known.workingMode !== workingMode) this.#give(id, { ...known, workingMode })
  }

  /**
   * Returns whether a node can serve IPv6. A starting daemon advertises no addresses yet, so its host is assumed to be
   * as it was before.
   */
  followIpv6({ self, record }: Member, isAdvertised: boolean): boolean {
    const known = this.#byId.get(record.id)
    if (record.draining && record.accepts.length === 0 && record.restartLeaseMs > 0) return known?.hadIpv6 ?? self
    if (known !== undefined && known.hadIpv6 !== isAdvertised)
      this.#give(record.id, { ...known, hadIpv6: isAdvertised })
    return isAdvertised
  }

  /** Frees the indices of all nodes not in `ids`. The index that was freed first is reused first. */
  keepOnly(ids: ReadonlySet<string>): void {
    for (const [id, { index }] of this.#byId) {
      if (ids.has(id) || this.#awaited.has(id)) continue
      this.#byId.delete(id)
      this.#free.push(index)
      this.version++
    }
  }

  /** Stops reserving indices for nodes that the previous daemon knew and this daemon has not seen. */
  giveUp(): void {
    this.#awaited.clear()
  }

  /** Returns the indices to persist for the next daemon. */
  kept(): KeptIndex[] {
    return [...this.#byId].map(([id, known]) => ({ id, ...known }))
  }
}

const FILE = 'indices.json'
const BYTES_MAX = 1_048_576

const index = z.int().min(0)
const schema = z.object({
  version: z.literal(1),
  bootId: z.string(),
  members: z
    .array(
      z.object({
        id: z.string(),
        bootId: z.string(),
        index: index.max(MEMBERS_MAX - 1),
        generation: index,
        firstGeneration: index,
        incarnation: index.default(0),
        workingMode: z.enum(['mac', 'ipip', 'nat']).optional().catch(undefined),
        hadIpv6: z.boolean().optional(),
      }),
    )
    .max(MEMBERS_MAX),
})

/**
 * Persists node indices across daemon restarts. The eBPF datapath keeps running during a restart, and its flow entries
 * refer to nodes by index, so the next daemon must use the same indices. The file is in the runtime directory and
 * records the boot id, because the flow entries do not survive a reboot.
 */
export class MemberIndexFile {
  readonly #files: Files
  readonly #path: string
  readonly #bootId: string
  readonly #saver: Saver
  #saved = 0
  #text = ''

  /** @param reporting log and warning list that receive write errors */
  constructor(
    files: Files,
    runtimeDirectory: string,
    bootId: string,
    reporting: Pick<SaverOptions, 'log' | 'warnings'> = {},
  ) {
    this.#files = files
    this.#path = join(runtimeDirectory, FILE)
    this.#bootId = bootId
    this.#saver = new Saver({
      write: () => this.#write(),
      about: 'indices-file',
      harm: 'the eBPF flow table will be lost at the next daemon restart',
      ...reporting,
    })
  }

  /** Reads the indices saved by the previous daemon. Returns none if the file is invalid or from an earlier boot. */
  read(): KeptIndex[] {
    const saved = readJsonFile(this.#files, this.#path, BYTES_MAX, schema).value
    if (saved?.bootId !== this.#bootId) return []
    const isSound = new Set(saved.members.map((member) => member.index)).size === saved.members.length
    return isSound ? saved.members : []
  }

  /**
   * Removes the file when the node stops for good instead of restarting. The flow table is discarded too, so the
   * indices are no longer needed.
   */
  async remove(): Promise<void> {
    this.#saved = Infinity
    await this.#saver.stop({ once: false })
    await this.#files.remove(this.#path)
  }

  /** Flushes the latest indices for the next daemon. */
  async leave(): Promise<void> {
    await this.#saver.stop({ once: true })
  }

  /** Writes the indices if they have changed. */
  async follow(indices: MemberIndex): Promise<void> {
    if (this.#saved === Infinity || indices.version === this.#saved) return
    this.#saved = indices.version
    this.#text = `${JSON.stringify({ version: 1, bootId: this.#bootId, members: indices.kept() })}\n`
    await this.#saver.save().catch(() => undefined)
  }

  async #write(): Promise<void> {
    try {
      await this.#files.replace(this.#path, this.#text, 0o600)
    } catch (error) {
      // Remove the outdated file: its indices would send flows to the wrong nodes.
      await this.#files.remove(this.#path)
      throw error
    }
  }
}
