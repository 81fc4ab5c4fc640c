/**
 * Services in member records: what this node advertises, and how it reads the records of its peers. Each node decides
 * from its own configuration whether it runs a service, so all entry nodes see the same backend nodes. Pure.
 *
 * A record lists services twice. `offers` has every service, by name. `services` has plain port numbers, for
 * peers that have the same port under another name, as during a rolling configuration change.
 */
import { hash } from 'node:crypto'
import { PORT_SERVICES_MAX } from '../../../gossip/members/member-record.ts'
import { UNSERVED_MAX } from '../../../gossip/members/unserved-fields.ts'
import {
  findOffer,
  findOfferByDigest,
  OFFER_DIGEST_BYTES,
  OFFER_ID_BYTES,
  packOffers,
  SHARE_WHOLE,
  type Offer,
} from '../../../gossip/offers.ts'
import type { MemberRecord, ServiceRecord, UnservedRecord } from '../../../gossip/types.ts'
import { failsClosed, hasGate, needsEnforcement } from '../../base/config/gates.ts'
import { mergePorts } from '../../base/config/ports.ts'
import { firstWord } from '../../base/format.ts'
import { byAnyName, entryOf, isGossiped, runsOn, serviceName, singlePorts, worstOf, type Backends } from './service.ts'
import type { Health, OwnService, Selectable, Service } from './service.ts'
import type { StoredServices } from './store.ts'

/** Health of this node's services by name. A service without an entry is healthy, unless it fails closed. */
export interface Serving {
  /** Worst health across the IPv4 addresses. */
  health: ReadonlyMap<string, Health>
  ipv6Health: ReadonlyMap<string, Health>
  /** Services that refuse connections on only some addresses. */
  unserved: readonly (UnservedRecord & OwnService)[]
  /** Services whose servers answer nothing. */
  hung?: readonly string[]
  /** This node's claims to be the active node of a service (../../features/ownership/roles/roles.ts). */
  terms?: ReadonlyMap<string, number>
}

type ServiceFields = Pick<MemberRecord, 'services' | 'unserved' | 'offers' | 'unservedOffers' | 'roles'>
export type ServingRecord = ServiceFields & Selectable & Pick<MemberRecord, 'transitionStep'>

/**
 * Returns the service fields of this node's record.
 * @param shares this node's fixed shares by service name, 0 to 1
 * @param withdrawn services that the node advertises as not running, so that entry nodes move their UDP flows
 * @param stopping see `Offer.isStopping`
 */
export function advertise(
  services: readonly Service[],
  node: Selectable,
  serving: Partial<Serving>,
  shares: ReadonlyMap<string, number> = new Map(),
  withdrawn: readonly string[] = [],
  stopping: readonly string[] | 'all' = [],
): ServiceFields {
  const stated = services.filter(isGossiped).map((service) => {
    const runs = runsOn(service, node) && !withdrawn.includes(service.name)
    const health = runs
      ? (valueOf(serving.health, service) ?? (failsClosed(service) ? 'failing' : 'healthy'))
      : 'refused'
    const ipv6 = runs ? (valueOf(serving.ipv6Health, service) ?? health) : 'refused'
    const partly = runs ? serving.unserved?.find((one) => serviceName(one) === service.name) : undefined
    return { service, runs, health, ipv6, partly }
  })
  const offers = stated.map(({ service, runs, health, ipv6 }): Offer => {
    const share = shares.get(service.name)
    return {
      ...hashesOf(service),
      runs: runs && runsOn(entryOf(service), node),
      health,
      ipv6,
      ...(serving.hung?.includes(service.name) && { isHung: true }),
      ...(service.isWithdrawn && { isWithdrawn: true }),
      ...((stopping === 'all' || stopping.includes(service.name)) && { isStopping: true }),
      ...(share !== undefined && { share: toThousandths(share) }),
    }
  })
  const ports = stated
    .filter(({ service }) => service.vips === undefined && service.targetPort === undefined)
    .flatMap((one) => singlePorts(one.service).map((port) => ({ ...one, protocol: one.service.protocol, port })))
    .slice(0, PORT_SERVICES_MAX)
  const unservedOffers = stated.flatMap(({ service, partly }) =>
    partly === undefined ? [] : [{ id: hashesOf(service).id, ...withoutName(partly) }],
  )
  const roles = stated
    .filter(({ service }) => hasGate(service))
    .map(({ service }) => [hashesOf(service).id, valueOf(serving.terms, service) ?? 0] as const)
  return {
    ...(roles.length > 0 && { roles }),
    services: ports.map(({ protocol, port, health, ipv6 }) => ({
      protocol,
      port,
      health,
      ...(ipv6 !== health && { ipv6 }),
    })),
    unserved: ports
      .flatMap(({ partly, port }) => (partly === undefined ? [] : [{ ...withoutName(partly), port }]))
      .slice(0, UNSERVED_MAX),
    offers: packOffers(offers),
    ...(unservedOffers.length > 0 && { unservedOffers: unservedOffers.slice(0, UNSERVED_MAX) }),
  }
}

/** In a rename, the health checks and the terms get the new name just before or after the service. */
function valueOf<T>(byName: ReadonlyMap<string, T> | undefined, { name, transition }: Service): T | undefined {
  return byName?.get(name) ?? transition?.aliases.map((alias) => byName?.get(alias)).find((one) => one !== undefined)
}

function toThousandths(share: number): number {
  return Math.round(share * SHARE_WHOLE)
}

function withoutName({ name: _name, ...unserved }: Serving['unserved'][number]): UnservedRecord {
  return unserved
}

const hashes = new WeakMap<Service, Pick<Offer, 'id' | 'digest'>>()

/** Returns the hashes of a service's name and definition. `check` and `containers` may differ, and are left out. */
export function hashesOf(service: Service): Pick<Offer, 'id' | 'digest'> {
  if (service.transition !== undefined) return hashesOf(service.transition.entry)
  const known = hashes.get(service)
  if (known !== undefined) return known
  const made = {
    id: offerIdOf(service.name),
    digest: sha256(JSON.stringify([mergePorts(service.ports), settingsOf(service)])).readUIntBE(0, OFFER_DIGEST_BYTES),
  }
  hashes.set(service, made)
  return made
}

/** Returns the settings that all nodes must share, except the ports, each as `key value`. */
function settingsOf(service: Service): string[] {
  const {
    name: _name,
    port: _port,
    ports: _ports,
    check: _check,
    containers: _containers,
    isWithdrawn: _isWithdrawn,
    transition: _transition,
    ...keys
  } = service
  const isOrdered = (key: string): boolean => service.mode !== undefined && (key === 'nodes' || key === 'backups')
  return Object.entries(keys)
    .filter(([, value]) => value !== undefined)
    .map(
      ([key, value]) =>
        `${key} ${Array.isArray(value) && !isOrdered(key) ? value.toSorted(byText).join() : String(value)}`,
    )
    .toSorted(byText)
}

/** A peer's service, with a hash of each setting. */
export interface ServiceKeys {
  name: string
  keys: [key: string, hash: number][]
}

const keyHashes = new WeakMap<Service, ServiceKeys['keys']>()

export function keyHashesOf(service: Service): ServiceKeys['keys'] {
  if (service.transition !== undefined) return keyHashesOf(service.transition.entry)
  if (!keyHashes.has(service)) {
    const settings = [`ports ${JSON.stringify(mergePorts(service.ports))}`, ...settingsOf(service)]
    keyHashes.set(
      service,
      settings.map((text) => [firstWord(text), sha256(text).readUInt32BE()]),
    )
  }
  return keyHashes.get(service)!
}

export function differingKeys(service: Service, peer: ServiceKeys): string[] {
  const [own, theirs] = [new Map(keyHashesOf(service)), new Map(peer.keys)]
  return [...new Set([...own.keys(), ...theirs.keys()])].filter((key) => own.get(key) !== theirs.get(key)).toSorted()
}

export function offerIdOf(name: string): number {
  return sha256(name).readUIntBE(0, OFFER_ID_BYTES)
}

/** Whether a member has the service with another definition. */
export function hasOtherSettings({ offers }: ServingRecord, service: Service): boolean {
  const { id, digest } = hashesOf(service)
  return (findOffer(offers, id)?.digest ?? digest) !== digest
}

/** Like `byAnyName`, with the hashes of the names. */
export function byAnyId<T>(service: Service, find: (id: number) => T | undefined): T | undefined {
  return byAnyName(service, (name) => find(name === service.name ? hashesOf(service).id : offerIdOf(name)))
}

function sha256(text: string): Buffer {
  return hash('sha256', text, 'buffer')
}

function byText(a: string, b: string): number {
  return a < b ? -1 : Number(a > b)
}

/** The state of a service on one member. */
export interface MemberService {
  /** False if the member knows the service but is not one of its `nodes`. */
  readonly runs: boolean
  /** Health at all addresses but `refusedAt`. */
  readonly health: Health
  readonly ipv6: Health
  readonly refusedAt: readonly string[]
  /** See `Offer.isHung`. */
  readonly isHung?: true
  readonly isStopping?: true
  /** Fixed share of new connections, 0 to 1. */
  readonly share?: number
  readonly endpoints?: number
  /** See `MemberRecord.roles`. Absent if the member does not apply the service's settings. */
  readonly term?: number
}

const BACKEND: MemberService = { runs: true, ...stateOf({ health: 'healthy' }) }
const NO_BACKEND: MemberService = { runs: false, ...stateOf({ health: 'refused' }) }

/** Returns the state of a service on a member, or undefined if the member does not have the service. */
export function serviceOn(record: ServingRecord, service: Service, backends?: Backends): MemberService | undefined {
  if (backends !== undefined) {
    const backend = backends.get(record.name)
    return backend === undefined ? NO_BACKEND : { ...BACKEND, ...backend }
  }
  const { offers } = record
  const entry = entryOf(service)
  const offer = byAnyId(service, (id) => findOffer(offers, id)) ?? renamedOffer(record, entry)
  const term = record.roles?.find(([id]) => id === offer?.id)?.[1]
  // A node that lacks the settings may advertise health without a check, or has no server at the service port.
  if (term === undefined && needsEnforcement(entry)) return offer && NO_BACKEND
  if (offer === undefined) return byPortNumbers(record, entry)
  const partly = record.unservedOffers?.find((one) => one.id === offer.id)
  // A member in transition serves both definitions, and advertises its health for either.
  const transition = record.transitionStep === undefined ? undefined : service.transition
  const mayBePrimary = transition?.isExclusive === true && (offer.health === 'healthy' || offer.ipv6 === 'healthy')
  const runs = transition ? mayBePrimary || runsOn(entry, record) : offer.runs
  const { health, ipv6, refusedAt } = runs ? stateOf(partly ?? offer) : NO_BACKEND
  const state = {
    runs,
    health,
    ipv6,
    refusedAt,
    ...(offer.isHung && { isHung: offer.isHung }),
    ...(offer.isStopping && { isStopping: offer.isStopping }),
    ...(term !== undefined && { term }),
  }
  return offer.share === undefined ? state : { ...state, share: offer.share / SHARE_WHOLE }
}

/** Finds the same definition under another name, as during a rolling rename. A digest is short, so check `nodes` too. */
function renamedOffer(record: ServingRecord, service: Service): Offer | undefined {
  return runsOn(service, record) ? findOfferByDigest(record.offers, hashesOf(service).digest) : undefined
}

/** Finds a service in a record that does not have its name. All of its ports must be listed as plain port numbers. */
function byPortNumbers(record: ServingRecord, service: Service): MemberService | undefined {
  const states = singlePorts(service).flatMap((port) => {
    const isIt = (one: ServiceRecord): boolean => one.protocol === service.protocol && one.port === port
    const listed = record.unserved.find(isIt) ?? record.services.find(isIt)
    return listed === undefined ? [] : [stateOf(listed)]
  })
  if (states.length < service.ports.length) return undefined
  if (!runsOn(service, record)) return NO_BACKEND
  return {
    runs: true,
    health: worstOf(states.map(({ health }) => health)),
    ipv6: worstOf(states.map(({ ipv6 }) => ipv6)),
    refusedAt: states.flatMap(({ refusedAt }) => refusedAt),
  }
}

function stateOf(listed: { health: Health; ipv6?: Health; addresses?: readonly string[] }) {
  const { health, ipv6 = health, addresses = [] } = listed
  return { health, ipv6, refusedAt: addresses }
}

/** Whether any service accepts connections to the address on this member. */
export function servesAny(record: ServingRecord, { table, backends }: StoredServices, address: string): boolean {
  return table.all.some((service, place) => {
    const state = service.vips?.includes(address) === false ? undefined : serviceOn(record, service, backends[place])
    if (state === undefined || state.refusedAt.includes(address)) return false
    return (address.includes(':') ? state.ipv6 : state.health) !== 'refused'
  })
}
