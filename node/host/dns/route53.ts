/**
 * DNS records in Amazon Route 53, through the official SDK. A change deletes the old RRset by its exact values and
 * creates the new one, in one transaction. The transaction fails if the RRset has changed, which UPSERT would not notice.
 */
import {
  ChangeResourceRecordSetsCommand,
  GetChangeCommand,
  ListHostedZonesByNameCommand,
  ListResourceRecordSetsCommand,
  Route53Client,
  type Change,
  type ListResourceRecordSetsRequest,
  type ResourceRecordSet,
} from '@aws-sdk/client-route-53'
import { z } from 'zod'
import { canonicalIp } from '../../base/config/ip.ts'
import { NodeError } from '../../base/errors.ts'
import { AWS_CLIENT_OPTIONS, awsDetail, awsFailure, rejectsCredentials } from '../provider-api/aws.ts'
import { AwsCredentialSource } from '../provider-api/aws-credentials.ts'
import type { AwsCredentials } from '../provider-api/credentials.ts'
import {
  ADDRESS_TYPES,
  cnameConflict,
  RecordConflict,
  type AddressType,
  type ReadableProvider,
  type RecordChange,
  type Records,
} from './provider.ts'
import {
  isValidValue,
  REQUEST_TIMEOUT_MS,
  tooManyRecords,
  zoneCandidates,
  zoneNotFound,
  type ApiSettings,
} from './api.ts'

const PROVIDER = 'Route 53'
const ENDPOINT = 'https://route53.amazonaws.com'
/** Route 53 is a global service whose requests are signed for this region. */
const REGION = 'us-east-1'
/** RRsets per page. A listing starts at the wanted name, so a small page is usually enough. */
const PAGE_SETS = 20
/** A name with more pages of RRsets is not a name that DPR should manage. */
const PAGES_MAX = 50
/** Maximum addresses in an RRset. */
const VALUES_MAX = 400
/** Maximum addresses in a request. This many IPv6 addresses stay below the limit of 32,000 characters. */
const REQUEST_VALUES_MAX = 2 * VALUES_MAX
/** Error texts that mean that an RRset is not as expected. */
const MISMATCH = /not found|found none|already exists|do not match/u
/** An address of each type that no real record has. */
const UNUSED: Readonly<Record<AddressType, string>> = { A: '0.0.0.0', AAAA: '::' }

const recordSet = z
  .object({
    Name: z.string(),
    Type: z.string(),
    ResourceRecords: z.array(z.object({ Value: z.unknown() })).default([]),
  })
  .refine(({ Type, ResourceRecords }) => ResourceRecords.every(({ Value }) => isValidValue(Type, Value)))
/** The fields that DPR interprets, in the responses to all requests. The SDK does not enforce their types. */
const responseFields = z
  .object({
    HostedZones: z.array(z.object({ Id: z.string(), Name: z.string() })),
    ResourceRecordSets: z.array(recordSet),
    NextRecordName: z.string(),
  })
  .partial()

type Request<Result> = (client: Route53Client, options: { abortSignal: AbortSignal }) => Promise<Result>

export class Route53Provider implements ReadableProvider {
  readonly ttlSeconds: number
  readonly propagates = true
  readonly #settings: ApiSettings
  readonly #source: AwsCredentialSource
  #zoneId: string | undefined
  /** The RRsets of the latest `read`, in the spelling that a deletion must repeat. */
  #stored: readonly ResourceRecordSet[] = []
  /** Id of the last change, until it has reached all name servers. */
  #pendingId: string | undefined

  constructor(settings: ApiSettings) {
    this.#settings = settings
    this.#source = new AwsCredentialSource('names', settings)
    this.ttlSeconds = settings.ttlSeconds
  }

  async read(signal: AbortSignal): Promise<Records> {
    const { records: names } = this.#settings
    const stored: ResourceRecordSet[] = []
    for (const name of names) stored.push(...(await this.#list(name, signal)))
    this.#stored = stored
    const sets = names.flatMap((name) =>
      ADDRESS_TYPES.map((type) => {
        const { TTL = 0, ResourceRecords = [] } = this.#find(name, type) ?? {}
        return { name, type, ttlSeconds: TTL, addresses: ResourceRecords.map(({ Value = '' }) => canonicalIp(Value)) }
      }),
    )
    return { sets, isPending: await this.#isPending(signal) }
  }

  async write(changes: readonly RecordChange[], signal: AbortSignal): Promise<void> {
    const batches: Change[][] = []
    for (const { before, addresses } of changes) {
      const { name, type } = before
      if (addresses.length > VALUES_MAX) {
        throw new NodeError('E_NAMES_SERVER', `${PROVIDER} allows only ${VALUES_MAX} addresses for ${name} ${type}`, {
          remedy: 'publish fewer addresses',
        })
      }
      const old = this.#find(name, type)
      const replacement: Change[] = [
        ...(old === undefined ? [] : [{ Action: 'DELETE' as const, ResourceRecordSet: old }]),
        { Action: 'CREATE', ResourceRecordSet: setOf(name, type, this.ttlSeconds, addresses) },
      ]
      const last = batches.at(-1)
      if (last !== undefined && valuesIn([...last, ...replacement]) <= REQUEST_VALUES_MAX) last.push(...replacement)
      else batches.push(replacement)
    }
    for (const batch of batches) this.#pendingId = await this.#change(batch, signal)
  }

  /** Deletes RRsets by values that they do not have. Route 53 checks the permission first, and then finds no match. */
  async check(signal: AbortSignal): Promise<void> {
    await this.read(signal)
    const deletions = this.#settings.records.flatMap((name) =>
      ADDRESS_TYPES.map((type): Change => ({
        Action: 'DELETE',
        ResourceRecordSet: setOf(name, type, 1, [UNUSED[type]]),
      })),
    )
    await this.#change(deletions, signal).catch((error: unknown) => {
      if (!(error instanceof RecordConflict)) throw error
    })
  }

  #find(name: string, type: AddressType): ResourceRecordSet | undefined {
    return this.#stored.find(({ Name, Type }) => plainName(Name) === name && Type === type)
  }

  async #list(name: string, signal: AbortSignal): Promise<ResourceRecordSet[]> {
    const HostedZoneId = await this.#findZone(signal)
    const found: ResourceRecordSet[] = []
    let start: Partial<ListResourceRecordSetsRequest> = { StartRecordName: name }
    for (let pages = 0; ; pages++) {
      if (pages === PAGES_MAX) throw tooManyRecords(PROVIDER, name)
      const command = new ListResourceRecordSetsCommand({ ...start, HostedZoneId, MaxItems: PAGE_SETS })
      const page = await this.#call(name, signal, (client, options) => client.send(command, options))
      found.push(...(page.ResourceRecordSets ?? []).filter(({ Name }) => plainName(Name) === name))
      if (page.IsTruncated !== true || plainName(page.NextRecordName) !== name) break
      const { NextRecordName, NextRecordType, NextRecordIdentifier } = page
      start = {
        StartRecordName: NextRecordName,
        StartRecordType: NextRecordType,
        StartRecordIdentifier: NextRecordIdentifier,
      }
    }
    if (found.some(({ Type }) => Type === 'CNAME')) throw cnameConflict(PROVIDER, name)
    const sets = found.filter(({ Type }) => Type === 'A' || Type === 'AAAA')
    if (sets.every((set) => (set.AliasTarget ?? set.SetIdentifier ?? set.TrafficPolicyInstanceId) === undefined))
      return sets
    throw new NodeError('E_NAMES_SERVER', `${PROVIDER} has an alias or a routing policy for ${name}`, {
      remedy: 'DPR changes only simple records: replace the record, or point it at another name that DPR manages',
    })
  }

  /** @returns the id of the change, if it is still pending */
  async #change(Changes: Change[], signal: AbortSignal): Promise<string | undefined> {
    const HostedZoneId = await this.#findZone(signal)
    const command = new ChangeResourceRecordSetsCommand({ HostedZoneId, ChangeBatch: { Changes } })
    const name = plainName(Changes[0]?.ResourceRecordSet?.Name)
    const { ChangeInfo } = await this.#call(name, signal, (client, options) => client.send(command, options))
    return ChangeInfo?.Status === 'PENDING' ? ChangeInfo.Id : undefined
  }

  /** The status is informative, so a failure such as a missing permission does not stop updates. */
  async #isPending(signal: AbortSignal): Promise<boolean> {
    if (this.#pendingId === undefined) return false
    const command = new GetChangeCommand({ Id: this.#pendingId })
    const asked = this.#call('a change', signal, (client, options) => client.send(command, options))
    const status = (await asked.catch(() => undefined))?.ChangeInfo?.Status
    if (status !== 'PENDING') this.#pendingId = undefined
    return status === 'PENDING'
  }

  async #findZone(signal: AbortSignal): Promise<string> {
    const known = this.#settings.zoneId ?? this.#zoneId
    if (known !== undefined) return known
    for (const name of zoneCandidates(this.#settings)) {
      const command = new ListHostedZonesByNameCommand({ DNSName: name })
      const { HostedZones = [] } = await this.#call(name, signal, (client, options) => client.send(command, options))
      const zones = HostedZones.filter(({ Name }) => plainName(Name) === name)
      const publicZones = zones.filter(({ Config }) => Config?.PrivateZone !== true)
      const [zone, another] = publicZones.length > 0 ? publicZones : zones
      if (another !== undefined) {
        throw new NodeError('E_NAMES_SERVER', `${PROVIDER} has several zones named ${name}`, {
          remedy: 'select one with names.zoneId',
        })
      }
      if (zone?.Id !== undefined) return (this.#zoneId = zone.Id)
    }
    throw zoneNotFound(PROVIDER, this.#settings)
  }

  async #call<Result>(name: string, signal: AbortSignal, request: Request<Result>): Promise<Result> {
    const { endpoint = ENDPOINT } = this.#settings
    const credentials = await this.#source.get(signal)
    const region = endpoint.endsWith('.amazonaws.com.cn') ? 'cn-northwest-1' : REGION
    const client = new Route53Client({ ...AWS_CLIENT_OPTIONS, credentials, endpoint, region })
    try {
      const abortSignal = AbortSignal.any([signal, AbortSignal.timeout(REQUEST_TIMEOUT_MS)])
      const result = await request(client, { abortSignal })
      responseFields.parse(result)
      return result
    } catch (error) {
      // The zone may have been deleted and created again.
      if (error instanceof Error && error.name === 'NoSuchHostedZone') this.#zoneId = undefined
      throw (
        awsFailure(PROVIDER, error, 'E_NAMES_SERVER') ??
        convertRejection(error as Error, name, credentials, this.#source)
      )
    } finally {
      client.destroy()
    }
  }
}

function convertRejection(
  error: Error,
  name: string,
  credentials: AwsCredentials,
  source: AwsCredentialSource,
): NodeError {
  // The SDK does not recognize InvalidChangeBatch in the form that has a list of messages instead of an error code.
  const { Messages: list } = error as { Messages?: unknown }
  const text = list === undefined ? error.message : JSON.stringify(list)
  const isInvalid = ['InvalidChangeBatch', 'InvalidInput'].includes(error.name) || list !== undefined
  if (isInvalid && MISMATCH.test(text)) return new RecordConflict(PROVIDER, name)
  const detail = awsDetail(`${error.name}: ${text}`, credentials)
  if (rejectsCredentials(error)) {
    return new NodeError('E_NAMES_SERVER', `${PROVIDER} rejected the credentials (${detail})`, {
      remedy: source.rejected(),
    })
  }
  return new NodeError('E_NAMES_SERVER', `${PROVIDER} rejected a request for ${name} (${detail})`)
}

function setOf(Name: string, Type: AddressType, TTL: number, addresses: readonly string[]): ResourceRecordSet {
  return { Name, Type, TTL, ResourceRecords: addresses.map((Value) => ({ Value })) }
}

function valuesIn(changes: readonly Change[]): number {
  return changes.reduce((sum, { ResourceRecordSet: set }) => sum + (set?.ResourceRecords?.length ?? 0), 0)
}

/** Converts a name from Route 53's spelling, which has a final dot and an octal escape for the wildcard. */
function plainName(name = ''): string {
  return name.toLowerCase().replace(/\.$/u, '').replace('\\052', '*')
}
