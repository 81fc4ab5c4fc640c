/** Pins sticky clients in all affinity tables of this node (pinned-table.ts), also across a daemon restart. */
import { join } from 'node:path'
import { z } from 'zod'
import { isBarred } from '../../../base/config/encryption.ts'
import type { HandshakeCounts } from '../../../../datapath/datapath.ts'
import type { SnapshotTable } from '../../../../datapath/snapshot.ts'
import type { Membership } from '../../../../gossip/types.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { Files } from '../../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../../host/files/json-file.ts'
import { Memo } from '../../../base/memo.ts'
import type { RoutingTables } from '../../../routing/routing-tables.ts'
import { hashesOf } from '../../../state/services/advertised.ts'
import { isGossiped } from '../../../state/services/service.ts'
import type { ClusterState, KnownMember } from '../../../state/cluster-state.ts'
import type { ServiceGroup } from '../../../state/service-state.ts'
import { HELD_CLIENTS_MAX, readClients, TOPIC_HELD } from './messages.ts'
import { PinnedTable, type PinnedTableParts, TIMEOUT_MS } from './pinned-table.ts'

const FILE = 'pinned-clients.json'
const FILE_BYTES_MAX = 4 * 1_048_576
/** A dead node serves no clients if this many SYNs are retransmitted in a row. One client needs up to 7 s for that. */
const RETRANSMITTED_MAX = 3
const clientsSchema = z.array(z.tuple([z.string(), z.array(z.uint32()).max(HELD_CLIENTS_MAX)]))
const fileSchema = z.object({ version: z.literal(1), tables: z.array(z.tuple([z.string(), clientsSchema])) })

export interface PinnedClientsParts extends Omit<PinnedTableParts, 'ask' | 'changed'> {
  files: Files
  membership: Pick<Membership, 'ask'>
  runtimeDirectory: string
}

/** An affinity table and the services that share it. */
interface Use {
  /** Stays the same when the table changes: its first service, and the address family or VIP. */
  key: string
  group: ServiceGroup
  services: number[]
  /** Each service with its address family or VIP, and the scope that applies while a VIP has no table of its own. */
  scopes: (readonly [scope: string, family: string])[]
}

export class PinnedClients {
  readonly #parts: PinnedTableParts
  readonly #files: Files
  readonly #path: string
  readonly #tables = new Map<string, PinnedTable>()
  readonly #uses = new Memo<ReadonlyMap<number, Use>>()
  readonly #result = new Memo<readonly SnapshotTable[]>()
  readonly #inherited: Map<string, z.infer<typeof clientsSchema>>
  /** The table of each scope, and the scope of its address family. */
  #scopes = new Map<string, { table: PinnedTable; family: string }>()
  #onChange: (() => void) | undefined
  /** For each dead node, by member index: the retransmitted SYNs since its last completed handshake. */
  #retransmitted = new Map<number, number>()

  constructor({ files, membership, runtimeDirectory, ...parts }: PinnedClientsParts) {
    const ask: PinnedTableParts['ask'] = (id, request, timeoutMs) =>
      membership.ask(id, TOPIC_HELD, Buffer.from(JSON.stringify(request)), timeoutMs).then(readClients, () => undefined)
    this.#parts = { ...parts, ask, changed: () => this.#onChange?.() }
    this.#files = files
    this.#path = join(runtimeDirectory, FILE)
    this.#inherited = new Map(readJsonFile(this.#files, this.#path, FILE_BYTES_MAX, fileSchema).value?.tables)
    removePinnedClients(files, runtimeDirectory).catch(() => undefined)
  }

  /** Sets the listener that is called when `apply` has a new result. */
  onChange(listener: () => void): void {
    this.#onChange = listener
  }

  /** Host probes cannot show that a host has rebooted without its daemon, and so without the VIPs. Handshakes can. */
  observeHandshakes(rows: readonly HandshakeCounts[]): void {
    for (const { member, completed, retransmitted } of rows) {
      const before = this.#retransmitted.get(member)
      if (before === undefined) continue
      const count = completed > 0 ? 0 : before + retransmitted
      this.#retransmitted.set(member, count)
      if (before < RETRANSMITTED_MAX && count >= RETRANSMITTED_MAX) this.#onChange?.()
    }
  }

  /** Returns the routing tables with the pinned clients. The array keeps its identity while nothing changes. */
  apply({ services, known, isAwaiting, nowMs }: ClusterState, routing: RoutingTables): readonly SnapshotTable[] {
    const uses = this.#uses.get([services, routing.bindingsVersion], () => {
      const found = usesOf(services, routing)
      this.#followScopes(found)
      const keys = new Set(found.values().map(({ key }) => key))
      for (const [key, table] of this.#tables) if (!keys.has(key) && this.#tables.delete(key)) table.close()
      return found
    })
    const dead = uses.size === 0 ? [] : known.filter(({ status }) => status === 'dead')
    this.#retransmitted = new Map(dead.map(({ index }) => [index, this.#retransmitted.get(index) ?? 0]))
    if (uses.size === 0) return routing.tables
    const serving = known.filter((node) => mayKeepClients(node, this.#retransmitted.get(node.index) ?? 0, nowMs))
    // Until this daemon has met its peers, its old table may lack some of them, and is not worth keeping.
    const restarting = isAwaiting ? [] : serving.filter(isRestarting).map(({ id }) => id)
    const pinned = [...uses].map(([index, { key, group, services: ids }]) => {
      const healthy = serving.filter((node) => group.backends.get(node.index)?.health === 'healthy')
      return this.#tableOf(key).apply(
        routing.tables[index]!,
        ids,
        new Map(healthy.map((node) => [node.id, node.index])),
        restarting,
      )
    })
    return this.#result.get([routing.tables, ...pinned], () => {
      const tables = [...routing.tables]
      for (const [place, index] of [...uses.keys()].entries()) tables[index] = pinned[place]!
      return tables
    })
  }

  /** Saves the pins for the next daemon, and closes. @throws NodeError E_FILE_UNWRITABLE */
  async leave(): Promise<void> {
    const tables = [...this.#tables].flatMap(([key, { clients }]) => (clients.length > 0 ? [[key, clients]] : []))
    this.close()
    if (tables.length > 0) await writeJsonFile(this.#files, this.#path, { version: 1, tables }, 0o755)
  }

  close(): void {
    for (const table of this.#tables.values()) table.close()
  }

  /** Services and VIPs share a table while their nodes are the same, so a change of health moves them between tables. */
  #followScopes(uses: ReadonlyMap<number, Use>): void {
    const before = this.#scopes
    const now: typeof before = new Map()
    for (const { key, scopes } of uses.values())
      for (const [scope, family] of scopes) now.set(scope, { table: this.#tableOf(key), family })
    const sources = new Map<PinnedTable, Set<PinnedTable>>()
    for (const [scope, { family }] of new Map([...before, ...now])) {
      const [from, to] = [before, now].map((scopes) => (scopes.get(scope) ?? scopes.get(family))?.table)
      if (from !== undefined && to !== undefined && from !== to)
        sources.getOrInsertComputed(to, () => new Set()).add(from)
    }
    for (const [to, tables] of sources) for (const from of tables) to.adopt(from)
    this.#scopes = now
  }

  #tableOf(key: string): PinnedTable {
    if (!this.#tables.has(key)) {
      this.#tables.set(key, new PinnedTable(this.#parts, new Map(this.#inherited.get(key))))
      this.#inherited.delete(key)
    }
    return this.#tables.get(key)!
  }
}

/** A stalled daemon answers no path probes although its kernel serves, so it gets the time of one request. */
function mayKeepClients(node: KnownMember, retransmitted: number, nowMs: number): boolean {
  const { status, existing, policy, member, mode } = node
  if (status === 'left' || existing !== 'forward' || isBarred(node.allowedPaths, mode)) return false
  const mayBeStalled = status === 'dead' && nowMs - member.statusSinceMs < TIMEOUT_MS
  if (retransmitted >= RETRANSMITTED_MAX && policy.isLeased !== true) return mayBeStalled
  // With the TUN datapath, only MAC forwarding works without a daemon, and peers do not know a node's datapath.
  const mayServe = status !== 'dead' || policy.isLeased === true || mode === 'mac'
  return mayBeStalled || policy.reachable || (policy.forwarding !== undefined && mayServe)
}

/** Whether a peer is in a planned restart, during which it keeps receiving its clients. */
function isRestarting({ isReturning, policy }: KnownMember): boolean {
  return isReturning && policy.forwarding === 'starting'
}

/** Removes the pins that a restarting daemon has left. */
export function removePinnedClients(files: Files, runtimeDirectory: string): Promise<void> {
  return files.remove(join(runtimeDirectory, FILE), { recursive: true })
}

/** Returns the affinity tables by index. */
function usesOf({ states }: ClusterState['services'], routing: RoutingTables): Map<number, Use> {
  const uses = new Map<number, Use>()
  for (const { service, group, ipv6Group = group, byVip } of states) {
    if (service.affinity === undefined || !isGossiped(service)) continue
    const tables = routing.tablesOf(service.name)
    const scopes = [
      ['IPv6', tables.ipv6Table, ipv6Group] as const,
      ...[...tables.byVip].map(([vip, table]) => [vip, table, byVip.get(vip) ?? group] as const),
    ]
    for (const [scope, { index }, own] of [['IPv4', tables.table, group] as const, ...scopes]) {
      const use = uses.getOrInsert(index, { key: `${service.name} ${scope}`, group: own, services: [], scopes: [] })
      const version = scope === 'IPv6' || isIpv6Text(scope) ? 'IPv6' : 'IPv4'
      use.scopes.push([`${service.name} ${scope}`, `${service.name} ${version}`])
      if (!use.services.includes(hashesOf(service).id)) use.services.push(hashesOf(service).id)
    }
  }
  return uses
}
