/**
 * Discovers this host's public IP, similar to STUN. Behind a provider's 1:1 NAT, the host knows only its private
 * address while its peers see the public one. Unless `reachedAt` is configured, the node asks some peers:
 *
 *     this node ── request observed address ───▶ peer: sees the connection come from X and dials back to X
 *               ◀── X, and whether it is reachable ─╯
 *
 * The dial-back distinguishes a 1:1 NAT from an outbound-only NAT gateway, whose address accepts no inbound
 * connections. If there are several peers, at least two must confirm the address. The result is saved, because the next
 * start needs it before any peer is connected.
 *
 * Peers in the same private network see only the private address, unless a connection has used a public address. A node
 * therefore first connects to the public addresses that it knows, and a peer prefers the public address that it has seen.
 */
import { join } from 'node:path'
import { z } from 'zod'
import { endpointText, hostOf } from '../../../gossip/endpoint.ts'
import type { Topic } from '../../../gossip/topic.ts'
import type { Membership, ObservedAddress } from '../../../gossip/types.ts'
import { parseJson } from '../../base/bounded-json.ts'
import { isPrivateIpv4, isPublicIpv4, isUnicast, parseIpv4Address } from '../../base/config/ip.ts'
import type { Config, ConfigFile } from '../../base/config/keys.ts'
import type { Sections } from '../../base/config/rule.ts'
import { checkRules } from '../../base/config/rules.ts'
import { isPlaceholder } from '../../base/config/placeholder.ts'
import type { Files } from '../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../host/files/json-file.ts'

/**
 * RPC that returns the caller's observed address. The request is empty, and any payload from a newer version is
 * ignored.
 */
export const TOPIC_REACH: Topic<true> = {
  name: 'reached-at',
  requestBytes: 1_024,
  responseBytes: 1_024,
  read: () => true,
}
const RESPONSE_LIMITS = { bytes: TOPIC_REACH.responseBytes, values: 64 }
/** Response timeout. Allows for connection setup and the peer's dial-back. */
const ANSWER_MS = 5_000
/** Maximum peers to ask: enough to detect one wrong report. */
const ASKED_MAX = 8
/** Maximum seeds, and maximum peers, to connect to before asking, and the timeout for that. */
const DIALED_MAX = 3
const DIAL_MS = 2_000
/** Each peer may send one request per interval of this length. */
const EACH_MS = 500
/** Maximum peers served per interval, because each request may cost a handshake. */
const ASKERS_MAX = 8

const address = z.string().refine((text) => {
  const parsed = parseIpv4Address(text)
  return parsed !== undefined && isUnicast(parsed)
})
const sighting = z.object({ address, answers: z.boolean() })

/** Parses a response. Returns undefined if it is invalid. */
export function readObservedAddress(answer: Uint8Array): ObservedAddress | undefined {
  return sighting.safeParse(parseJson(answer, RESPONSE_LIMITS)).data
}

/**
 * Minimum number of peers that must have reached this host at an address before it is accepted as the public IP. If one
 * peer were enough, a malicious peer could send this node's clients to any address.
 */
const WITNESSES_MIN = 2

/**
 * Returns the address if all responses agree and at least two peers reached this host there. One peer is enough if only
 * one was asked.
 * @param asked number of peers that were asked
 */
export function agreedAddress(sightings: readonly ObservedAddress[], asked: number): string | undefined {
  const [first] = sightings
  const witnesses = sightings.filter(({ answers }) => answers).length
  const isAgreed = sightings.every((one) => one.address === first?.address)
  return isAgreed && witnesses >= Math.min(asked, WITNESSES_MIN) ? first?.address : undefined
}

/**
 * Returns the public IP of a node with a private node IP, ignoring the peers that see the private address. If only
 * those peers remain, a seed that this node reaches at a public address is a sufficient witness: the operator has named
 * it, and no other peer can see the public IP.
 * @param seeds ids of the seeds that have public addresses
 */
export function agreedPublicAddress(
  sightings: ReadonlyMap<string, ObservedAddress>,
  asked: number,
  nodeAddress: string,
  seeds: ReadonlySet<string>,
): string | undefined {
  const outside = [...sightings].filter(([, { address: seen }]) => seen !== nodeAddress)
  if (!isPrivateIpv4(nodeAddress) || outside.length === 0 || !outside.every(([, one]) => isPublicIpv4(one.address))) {
    return agreedAddress([...sightings.values()], asked)
  }
  const hasSeed = outside.length < sightings.size && outside.some(([id, { answers }]) => answers && seeds.has(id))
  return agreedAddress(
    outside.map(([, one]) => one),
    hasSeed ? 1 : asked,
  )
}

/**
 * Connects to some seeds and peers at their public addresses, so that they see this node's public IP.
 * @returns the ids of the seeds that were reached
 */
export async function dialPublicAddresses(
  ids: readonly string[],
  seeds: readonly string[],
  config: Keys,
  membership: Pick<Membership, 'members' | 'identify'>,
): Promise<Set<string>> {
  if (!isPrivateIpv4(config.nodeAddress)) return new Set()
  const peers = membership
    .members()
    // A peer that has its public address on an interface is not behind the same NAT, and already sees the public IP.
    .filter(({ record }) => ids.includes(record.id) && record.attachments.every((one) => isPrivateIpv4(one.address)))
    .map(({ record }) => endpointText({ address: record.gossipAddress, port: record.gossipPort }))
  const isOutside = (endpoint: string) => isPublicIpv4(hostOf(endpoint)) && hostOf(endpoint) !== reachOf(config)
  const some = (endpoints: readonly string[]) => endpoints.filter(isOutside).slice(0, DIALED_MAX)
  const dialing = [...new Set([...some(seeds), ...some(peers)])].map(async (endpoint) => {
    const id = await membership.identify(endpoint, DIAL_MS)
    return id !== undefined && seeds.includes(endpoint) ? [id] : []
  })
  return new Set((await Promise.all(dialing)).flat())
}

/**
 * Selects the peers to ask: those that follow this node in id order. A fixed selection keeps the result stable if peers
 * see different addresses, and spreads the requests evenly. Suspects are included, so that a malicious member cannot
 * become the only source by accusing all others.
 */
export function membersToAsk(membership: Pick<Membership, 'id' | 'members'>): string[] {
  const livePeers = membership
    .members()
    .flatMap(({ self, status, record: { id } }) => (!self && (status === 'alive' || status === 'suspect') ? id : []))
  const inOrder = livePeers.toSorted()
  const isLater = (id: string): boolean => id > membership.id
  return [...inOrder.filter(isLater), ...inOrder.filter((id) => !isLater(id))].slice(0, ASKED_MAX)
}

/** Returns the observed addresses by peer id. Omits peers that fail to respond. */
export async function queryObservedAddresses(
  ids: readonly string[],
  membership: Pick<Membership, 'ask'>,
): Promise<Map<string, ObservedAddress>> {
  const sightings = new Map<string, ObservedAddress>()
  const asking = ids.map(async (id) => {
    const answer = await membership.ask(id, TOPIC_REACH, new Uint8Array(0), ANSWER_MS).catch(() => undefined)
    const seen = answer && readObservedAddress(answer)
    if (seen !== undefined) sightings.set(id, seen)
  })
  await Promise.all(asking)
  return sightings
}

/** Registers the handler for TOPIC_REACH. Returns a function that removes it. */
export function serveObservedAddresses(
  membership: Pick<Membership, 'onAsk' | 'observeAddress'>,
  now: () => number,
): () => void {
  const askers = new Map<string, number>()
  return membership.onAsk(TOPIC_REACH, async (from) => {
    const nowMs = now()
    for (const [id, atMs] of askers) if (nowMs - atMs >= EACH_MS) askers.delete(id)
    if (askers.has(from) || askers.size >= ASKERS_MAX) throw new Error('too many requests')
    askers.set(from, nowMs)
    const seen = await membership.observeAddress(from, isPublicIpv4)
    if (seen === undefined) throw new Error('the caller has no IPv4 connection to this node')
    return Buffer.from(JSON.stringify(seen))
  })
}

// -- configuration ----------------------------------------------------------------------------------------------------

type Keys = Pick<Config, 'nodeAddress' | 'reachedAt'>

/** Whether the public IP must be discovered: `reachedAt` is not set, and clients connect to an IPv4 node IP. */
export function isReachOpen(config: Pick<Config, 'publishNodeAddress' | 'nodeAddress' | 'reachedAt'>): boolean {
  const { publishNodeAddress, nodeAddress, reachedAt } = config
  return publishNodeAddress === true && reachedAt === undefined && !isPlaceholder(nodeAddress)
}

/** The address at which peers and clients reach this host according to the configuration. */
export function reachOf({ nodeAddress, reachedAt = nodeAddress }: Keys): string {
  return reachedAt
}

/**
 * Returns the configuration with `reachedAt` set to the discovered public IP. Returns it unchanged if no discovery is
 * needed.
 * @returns undefined if the discovered address conflicts with the rest of the configuration
 */
export function withReach(config: ConfigFile, learned: string | undefined): ConfigFile | undefined {
  if (learned === undefined || learned === config.nodeAddress || !isReachOpen(config)) return config
  const changed = { ...config, reachedAt: learned }
  return checkRules(changed as Sections).length === 0 ? changed : undefined
}

// -- persistence ------------------------------------------------------------------------------------------------------

const FILE = 'reached-at.json'
const FILE_BYTES_MAX = 4_096
const fileSchema = z.object({ version: z.literal(1), nodeAddress: address, reachedAt: address })

/** Returns the public IP saved by an earlier run, or undefined if there is none or the node IP has changed. */
export function readReach(
  files: Files,
  { stateDirectory, nodeAddress }: Pick<Config, 'stateDirectory' | 'nodeAddress'>,
): string | undefined {
  const saved = readJsonFile(files, join(stateDirectory, FILE), FILE_BYTES_MAX, fileSchema).value
  return saved?.nodeAddress === nodeAddress ? saved.reachedAt : undefined
}

/** @throws NodeError E_FILE_UNWRITABLE */
export function keepReach(
  files: Files,
  { stateDirectory, nodeAddress }: Pick<Config, 'stateDirectory' | 'nodeAddress'>,
  reachedAt: string,
): Promise<void> {
  return writeJsonFile(files, join(stateDirectory, FILE), { version: 1, nodeAddress, reachedAt }, 0o700)
}
