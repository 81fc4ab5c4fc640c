/**
 * Cluster-wide bans: implements `dpr ban`, `dpr unban` and `dpr bans`, and keeps the datapath, the peers and the state
 * file up to date with the ban list. A ban that covers a member is replicated like any other, so that all lists
 * converge, but it is not enforced.
 */
import { ReportLimiter } from '../../../gossip/rate-limit.ts'
import type { Membership } from '../../../gossip/types.ts'
import { enclosingBlocks } from '../../base/config/ip.ts'
import type { BanJson, BansJson, UnbanJson } from '../../base/schema/ban-api.ts'
import { NodeError } from '../../base/errors.ts'
import type { RecordedEvent } from '../../base/event-log.ts'
import { Saver } from '../../host/files/saver.ts'
import { duration, someOf } from '../../base/format.ts'
import type { Logger } from '../../base/log.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { BanFile } from './ban-file.ts'
import { BanList, BANS_MAX, keyOf, type Ban } from './ban-list.ts'
import { BanSync } from './ban-sync.ts'
import { addressesOf, MemberAddresses, subnetOf, type MemberAddress } from './blocks.ts'
import { Throttle } from './throttle.ts'

/** Minimum interval between two updates of the datapath's list, and between two scans of the member list. */
const UPDATE_MS = 200
/** Minimum interval between two writes of the whole list. */
const SAVE_MS = 1_000
/** Interval between anti-entropy exchanges, which are the only work of an idle node. */
const REPAIR_MS = 30_000
/** Longest delay of the expiry timer. A timer cannot run for 30 days, and it pauses while the host is suspended. */
const EXPIRY_TIMER_MS_MAX = 60_000

export interface BansOptions {
  membership: Pick<Membership, 'id' | 'ask' | 'onAsk' | 'onEvent' | 'members'>
  /** This node's name. */
  name: string
  file: Pick<BanFile, 'load' | 'save'>
  /** Sets the blocks that the datapath drops. Called from the constructor if there are saved bans. */
  enforce: (blocks: readonly string[]) => void
  emit: (event: RecordedEvent) => void
  log: Pick<Logger, 'warn'>
  warnings: Warnings
  /** Monotonic clock, ms. */
  now: () => number
  /** Wall clock, in Unix milliseconds. */
  wall: () => number
}

export class Bans {
  readonly #options: BansOptions
  readonly #list = new BanList()
  readonly #sync: BanSync
  readonly #saver: Saver
  readonly #following = new Throttle(UPDATE_MS, () => this.#follow())
  readonly #enforcing = new Throttle(UPDATE_MS, () => this.#enforce())
  readonly #saving = new Throttle(SAVE_MS, () => this.#saveAll())
  /** The keys of this node's changes since the whole list was last saved. Undefined while that write is due. */
  #recent: Set<string> | undefined = new Set()
  readonly #repairing: NodeJS.Timeout
  readonly #unsubscribe: () => void
  #expiry: NodeJS.Timeout | undefined
  #members = new MemberAddresses([])
  /** The input of `#members`, as text. */
  #membersText = ''
  /** For each banned block, the member that it covers. Caches the lookups until the member addresses change. */
  #covered = new Map<string, MemberAddress | null>()
  /** The end of each enforced block's longest ban, on the monotonic clock. */
  #ends: ReadonlyMap<string, number> = new Map()
  #enforced: readonly (readonly [block: string, untilWallMs: number])[] = []
  #evicted = 0
  readonly #overflowReports = new ReportLimiter(REPAIR_MS)

  constructor(options: BansOptions) {
    this.#options = options
    const { membership, file, log, warnings, now, wall } = options
    const [saved, ...problems] = file.load(now(), wall())
    for (const reason of problems) log.warn({ event: 'bans-file', reason }, 'cannot load the saved bans')
    this.#list.merge(saved, now())
    // The next write of recent changes would replace those of the previous daemon.
    if (saved.length > 0) this.#recent = undefined
    const write = () => this.#write()
    this.#saver = new Saver({ write, about: 'bans-file', harm: 'the ban list is not saved', log, warnings })
    const onChange = (): void => {
      this.#enforcing.request()
      this.#saving.request()
    }
    this.#sync = new BanSync({ membership, list: this.#list, onChange, now })
    this.#unsubscribe = membership.onEvent(() => this.#following.request())
    this.#repairing = setInterval(() => {
      this.#follow()
      this.#sync.repair()
    }, REPAIR_MS)
    this.#follow()
    this.#enforce()
  }

  /** The enforced blocks, each with the Unix time in ms at which its ban ends. Keeps its identity until a change. */
  get enforced(): readonly (readonly [block: string, untilWallMs: number])[] {
    return this.#enforced
  }

  async close(): Promise<void> {
    this.#unsubscribe()
    this.#sync.close()
    clearInterval(this.#repairing)
    clearTimeout(this.#expiry)
    this.#following.cancel()
    this.#enforcing.cancel()
    if (this.#saving.cancel()) this.#saveAll()
    await this.#saver.stop({ once: true })
  }

  /** Lists the bans, longest first. @param covering list only the bans that contain this block */
  list(covering?: string): BansJson {
    const nowMs = this.#options.now()
    const bans = covering === undefined ? this.#list.active(nowMs) : this.#list.covering([covering], nowMs)
    bans.sort((a, b) => b.untilMs - a.untilMs)
    return { bans: bans.map((ban) => this.#json(ban, nowMs)), olderNodes: [] }
  }

  /**
   * Bans all blocks, or none if one is refused. Never shortens a ban. Does not wait for peers.
   * @param withSubnets also ban the /64 of each IPv6 address, unless it covers a member
   * @throws NodeError E_BAN_REFUSED, E_BANS_FULL
   */
  async ban(given: readonly string[], forMs: number, reason: string, withSubnets = false): Promise<BansJson> {
    const { name: writer, now, wall } = this.#options
    this.#follow()
    const subnets = withSubnets ? given.flatMap((block) => subnetOf(block) ?? []) : []
    const blocks = [...new Set([...given, ...subnets.filter((subnet) => this.#members.within(subnet) === undefined)])]
    for (const block of blocks) {
      const found = this.#members.within(block)
      if (found === undefined) continue
      throw new NodeError('E_BAN_REFUSED', `${block} covers ${found.address}, an address of the node ${found.member}`)
    }
    const nowMs = Math.floor(now())
    const count = this.#list.count(nowMs)
    const isNew = (block: string): boolean => (this.#list.get(keyOf({ block, writer }))?.untilMs ?? -Infinity) <= nowMs
    const added = blocks.filter(isNew).length
    if (count + added > BANS_MAX) {
      throw new NodeError('E_BANS_FULL', `cannot add ${added} to the ${count} bans: the limit is ${BANS_MAX}`)
    }
    const drafts = blocks.map((block) => this.#list.draft({ block, writer, reason, untilMs: nowMs + forMs }, wall()))
    const stuck = drafts.find((ban) => {
      const held = this.#list.get(keyOf(ban))
      return held !== ban && held?.version === ban.version
    })
    if (stuck !== undefined) {
      const message = `a peer has forged the maximum version for this node's ban of ${stuck.block}`
      throw new NodeError('E_BAN_REFUSED', message, { remedy: 'ban it on another node; see docs/cluster-key.md' })
    }
    const because = reason === '' ? '' : `: ${reason}`
    await this.#apply(drafts, nowMs, (what) => `banned ${what} for ${duration(forMs)}${because}`)
    return { bans: drafts.map((ban) => this.#json(ban, nowMs)), olderNodes: [] }
  }

  /**
   * Lifts the bans of exactly these blocks, regardless of their writer.
   * @param ownReason lift only the bans that this node set with this reason
   * @param withSubnets also lift the ban of each IPv6 address's /64, unless its writer still bans another
   * address in it for the same reason
   */
  async unban(blocks: readonly string[] | 'all', ownReason?: string, withSubnets = false): Promise<UnbanJson> {
    const nowMs = Math.floor(this.#options.now())
    const requested = new Set(blocks === 'all' ? [] : blocks)
    const active = blocks === 'all' ? this.#list.active(nowMs) : this.#list.covering(requested, nowMs)
    const subnets = withSubnets ? releasedSubnets(this.#list.active(nowMs), requested) : new Set()
    const isMeant = (ban: Ban): boolean =>
      (blocks === 'all' || requested.has(ban.block) || subnets.has(ban)) &&
      (ownReason === undefined || (ban.writer === this.#options.name && ban.reason === ownReason))
    const lifted = active.filter(isMeant)
    const liftedBlocks = new Set(lifted.map(({ block }) => block))
    const remaining = active.filter((ban) => !isMeant(ban) && this.#coveredBy(ban.block) === null)
    const longest = new Map(remaining.toSorted((a, b) => a.untilMs - b.untilMs).map((ban) => [ban.block, ban]))
    const stillBanned = [...requested].flatMap((block) => {
      const covering = enclosingBlocks(block, this.#list.prefixLengths).flatMap((wider) => longest.get(wider) ?? [])
      const [by] = covering.toSorted((a, b) => b.untilMs - a.untilMs)
      return by === undefined ? [] : [{ block, by: this.#json(by, nowMs) }]
    })
    const response = {
      lifted: lifted.map((ban) => this.#json(ban, nowMs)),
      unmatched: [...requested.difference(liftedBlocks)],
      stillBanned,
    }
    const tombstones = lifted.map((ban) => ({ ...ban, untilMs: nowMs }))
    await this.#apply(tombstones, nowMs, (what) => `unbanned ${what}`)
    return response
  }

  /** Applies a local change, and waits for the disk. If the write fails or is stuck, the saver warns and retries. */
  async #apply(entries: readonly Ban[], nowMs: number, describe: (blocks: string) => string): Promise<void> {
    const changed = this.#list.merge(entries, nowMs)
    if (changed.length === 0) return
    this.#sync.spread(changed)
    this.#enforcing.request()
    const blocks = new Set(changed.map((key) => this.#list.get(key)!.block))
    this.#options.emit({ type: 'ban', why: describe(someOf([...blocks])) })
    for (const key of changed) this.#recent?.add(key)
    this.#saving.request()
    void this.#saver.save()
    await this.#saver.settle().catch(() => undefined)
  }

  #saveAll(): void {
    this.#recent = undefined
    void this.#saver.save()
  }

  async #write(): Promise<void> {
    const { file, now, wall } = this.#options
    const recent = this.#recent && [...this.#recent].flatMap((key) => this.#list.get(key) ?? [])
    if (recent !== undefined) return await file.save(recent, now(), wall(), 'recent')
    this.#recent = new Set()
    await file.save(this.#list.entries(now()), now(), wall()).catch((error: unknown) => {
      this.#recent = undefined
      throw error
    })
  }

  #json({ block, untilMs, writer, reason }: Ban, nowMs: number): BanJson {
    const coversMember = this.#coveredBy(block)?.member ?? null
    return { block, leftMs: Math.ceil(untilMs - nowMs), writer, reason, coversMember }
  }

  #coveredBy(block: string): MemberAddress | null {
    const cached = this.#covered.get(block)
    return cached === undefined ? (this.#members.within(block) ?? null) : cached
  }

  #follow(): void {
    const members = this.#options.membership.members()
    this.#sync.follow(members)
    const addresses = addressesOf(members)
    const text = JSON.stringify(addresses)
    if (text === this.#membersText) return
    this.#membersText = text
    this.#members = new MemberAddresses(addresses)
    this.#covered = new Map()
    this.#enforcing.request()
  }

  #enforce(): void {
    const { enforce, log, warnings, now, wall } = this.#options
    const nowMs = now()
    const active = this.#list.active(nowMs)
    this.#covered = new Map(active.map(({ block }) => [block, this.#coveredBy(block)]))
    const suspended = [...this.#covered].flatMap(([block, covered]) => (covered ? `${block} (${covered.member})` : []))
    const ends = new Map<string, number>()
    for (const { block, untilMs } of active) {
      if (this.#covered.get(block) === null) ends.set(block, Math.max(untilMs, ends.get(block) ?? -Infinity))
    }
    const before = this.#ends
    this.#ends = ends
    if (ends.size !== before.size || ends.entries().some(([block, untilMs]) => before.get(block) !== untilMs)) {
      const offsetMs = wall() - nowMs
      this.#enforced = Array.from(ends, ([block, untilMs]) => [block, Math.ceil(untilMs + offsetMs)])
    }
    if (ends.size !== before.size || ends.keys().some((block) => !before.has(block))) enforce([...ends.keys()])
    if (suspended.length === 0) warnings.clear('bans-suspended')
    else
      warnings.raise('bans-suspended', `bans that cover a node are not enforced: ${someOf(suspended)}. Run dpr unban.`)
    const { evicted, dueMs } = this.#list
    if (evicted > this.#evicted && this.#overflowReports.shouldReport('', nowMs)) {
      log.warn({ event: 'bans-full', count: evicted - this.#evicted }, 'the ban list is full; dropped the oldest bans')
      this.#evicted = evicted
    }
    clearTimeout(this.#expiry)
    const delayMs = Math.min(dueMs - nowMs, EXPIRY_TIMER_MS_MAX)
    if (dueMs < Infinity) this.#expiry = setTimeout(() => this.#enforcing.request(), delayMs)
  }
}

/** Returns the bans of the addresses' /64s in which the same writer bans no other address for the same reason. */
function releasedSubnets(active: readonly Ban[], addresses: ReadonlySet<string>): Set<Ban> {
  const subnets = new Set([...addresses].map(subnetOf))
  const candidates = active.filter(({ block }) => subnets.has(block))
  if (candidates.length === 0) return new Set()
  // Parsing a full list is slow. The addresses of a /64 begin like it, up to its first group of zeros.
  const near = new RegExp(`^(?:${candidates.map(({ block }) => block.split(/:0?:/u)[0]).join('|')}):`, 'u')
  const others = active.filter(({ block }) => near.test(block) && !addresses.has(block))
  const needed = new Set(others.map(({ block, writer, reason }) => JSON.stringify([subnetOf(block), writer, reason])))
  return new Set(candidates.filter(({ block, writer, reason }) => !needed.has(JSON.stringify([block, writer, reason]))))
}
