/**
 * Hashes what a node has received by gossip, so that nodes can compare their views. Pure. The hashed fields are part of
 * the wire format: after a change, a cluster with two versions would never settle. Add a new subject instead.
 */
import { hash } from 'node:crypto'
import type { Member, MemberRecord, Setting } from '../../../gossip/types.ts'
import { present } from '../../state/claims.ts'
import type { Subject } from './messages.ts'

/** Omits the members that are dead or have left, because nodes forget them at different times. */
export function memberDigests(members: readonly Member[]): Record<Exclude<Subject, 'tables'>, string> {
  const records = members.filter(present).map(({ record }) => record)
  const of = (fields: (record: MemberRecord) => unknown[]): string => digest(records.map(fields))
  return {
    members: of(({ id, incarnation, draining, restartLeaseMs }) => [id, incarnation, draining, restartLeaseMs]),
    owners: of(({ homes, announces, anycast = [], floatingIps, roles = [] }) => [
      homes,
      announces.map(({ address, epoch }) => [address, epoch]),
      anycast.map(({ address, announced }) => [address, announced]),
      (floatingIps?.addresses ?? []).map((one) => [one.address, one.epoch, one.isAssigned, one.sighting?.receiver]),
      roles,
    ]),
    paths: of(({ accepts, attachments, encryption, routesIpv6 = false }) => [
      accepts,
      attachments.map(({ address, mac, mtu }) => [address, mac, mtu]),
      encryption?.publicKey,
      routesIpv6,
    ]),
    health: of(({ offers, services, unservedOffers = [] }) => [
      Buffer.from(offers).toString('base64'),
      services.map(({ port, health }) => [port, health]),
      unservedOffers.map(({ id, addresses }) => [id, addresses]),
    ]),
  }
}

export function settingsDigest(settings: readonly Setting[]): string {
  return digest(settings.map(({ name, version, writer }) => `${name} ${version} ${writer}`).toSorted())
}

function digest(value: unknown): string {
  return hash('sha256', JSON.stringify(value), 'base64url')
}
