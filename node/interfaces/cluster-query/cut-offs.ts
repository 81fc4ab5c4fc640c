/**
 * Recognizes partitions in the events of several nodes. Each side reports the other as dead, which proves that both
 * were running. Those reports are replaced by one `cut-off` event, and one `reconnected` event. Pure.
 *
 *   member-dead h3   by h1, h2 ┐
 *   member-dead h1   by h3     ├─▶ h3 was cut off from h1, h2
 *   member-dead h2   by h3     ┘
 */
import { duration, someOf } from '../../base/format.ts'
import type { ClusterEventJson } from '../../base/schema/cluster-api.ts'

/** The nodes of a partition notice it within this time of each other, even with the preset `wan`. */
const NOTICED_MS = 15_000
/** A node reports the consequences of a member's status up to this long before or after the status. */
const CONSEQUENCES_MS = 3_000

/** The conditions that a node concludes from the absence of its peers. */
const CONCLUSIONS =
  /^(?:node-(?:dead|suspect|isolated)|daemon-down|path-down|service-unknown|address-(?:owner-unknown|unannounced))\b/u

/** A period in which one node had no gossip with another. */
interface Loss {
  readonly by: string
  readonly of: string
  readonly first: ClusterEventJson
  isDead: boolean
  last?: ClusterEventJson
}

/** Both the input and the result are ordered oldest first. */
export function withCutOffs(events: readonly ClusterEventJson[]): readonly ClusterEventJson[] {
  let result = events
  for (const losses of simultaneous(lossesOf(events))) {
    const reporters = new Set(losses.map(({ by }) => by))
    // A node that reports nothing may really have failed.
    const mutual = losses.filter(({ of }) => reporters.has(of))
    const isProven = mutual.some((one) => one.isDead && mutual.some(({ by, of }) => by === one.of && of === one.by))
    // Suspicions do not show the sides, because each side's accusations reach the other when the partition ends.
    const deaths = mutual.filter(({ isDead }) => isDead)
    if (isProven) result = replaced(result, deaths, mutual[0]!.first)
  }
  return result
}

function lossesOf(events: readonly ClusterEventJson[]): Loss[] {
  const losses: Loss[] = []
  const open = new Map<string, Loss>()
  for (const event of events) {
    const { type, host: by, member: of } = event
    if (of === null || !type.startsWith('member-')) continue
    const key = JSON.stringify([by, of])
    const loss = open.get(key)
    const isDead = type === 'member-dead'
    if (!isDead && type !== 'member-suspect') {
      if (loss !== undefined) loss.last = event
      open.delete(key)
    } else if (loss === undefined) losses.push(open.getOrInsert(key, { by, of, first: event, isDead }))
    else loss.isDead ||= isDead
  }
  return losses
}

function simultaneous(losses: readonly Loss[]): Loss[][] {
  const groups: Loss[][] = []
  for (const loss of losses) {
    const group = groups.at(-1)
    const { at } = loss.first
    if (group !== undefined && at - group[0]!.first.at <= NOTICED_MS && at <= endOf(group)) group.push(loss)
    else groups.push([loss])
  }
  return groups
}

function endOf(losses: readonly Loss[]): number {
  return Math.max(...losses.map(({ last }) => last?.at ?? Infinity))
}

function isWithin({ first, last }: Loss, at: number): boolean {
  return at >= first.at && at <= (last?.at ?? Infinity)
}

function replaced(
  events: readonly ClusterEventJson[],
  losses: readonly Loss[],
  first: ClusterEventJson,
): ClusterEventJson[] {
  const nodes = [...new Set(losses.flatMap(({ by, of }) => [by, of]))].toSorted()
  const lostBy = new Map(nodes.map((node) => [node, new Set<string>()]))
  for (const { by, of } of losses) {
    lostBy.get(by)?.add(of)
    lostBy.get(of)?.add(by)
  }
  const sides = [...Map.groupBy(nodes, (node) => [...lostBy.get(node)!].toSorted().join()).values()]
  const [largest, second] = sides.toSorted((a, b) => b.length - a.length) as [string[], string[]]
  const majority = largest.length > second.length ? largest : []
  const others = nodes.filter((node) => !majority.includes(node))
  const [fromMs, toMs] = [first.at, endOf(losses)]

  const isOneSided = ({ type, host, member, why, at }: ClusterEventJson): boolean => {
    const lost = lostBy.get(host)
    if (lost === undefined || at < fromMs - CONSEQUENCES_MS || at > toMs + CONSEQUENCES_MS) return false
    if (type === 'member-dead') return losses.some((one) => one.by === host && one.of === member && isWithin(one, at))
    if (type === 'member-suspect' || type === 'member-alive') return at >= fromMs && lostBy.has(member ?? '')
    // What the majority concludes from the loss is the view of the cluster.
    if (majority.includes(host)) return false
    if (type === 'path' || type === 'flows-held') return lost.has(member ?? '')
    return type === 'announcer' || (type.startsWith('condition-') && CONCLUSIONS.test(why))
  }
  const made = (like: ClusterEventJson, type: string, why: string): ClusterEventJson => ({
    ...like,
    type,
    member: majority.length > 0 && others.length === 1 ? others[0]! : null,
    why,
  })
  const were = others.length === 1 ? 'was' : 'were'
  const isHalves = sides.length === 2 && nodes.length > 2
  const all = isHalves
    ? `${someOf(largest)} on one side and ${someOf(second)} on the other`
    : nodes.length === 2
      ? nodes.join(' and ')
      : someOf(nodes)
  const [begun, ended] =
    majority.length > 0
      ? [`${someOf(others)} ${were} cut off from ${someOf(majority)}`, `${someOf(others)} ${were} reconnected`]
      : [`${all} lost contact with each other`, `${all} regained contact`]
  const last = losses.find((loss) => loss.last?.at === toMs)?.last
  return events.flatMap((event) => {
    if (event === first) return made(event, 'cut-off', begun)
    if (event === last && last.type === 'member-alive')
      return made(event, 'reconnected', `${ended} after ${duration(toMs - fromMs)}`)
    return isOneSided(event) ? [] : event
  })
}
