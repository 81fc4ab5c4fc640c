/**
 * The credentials for EC2 and Route 53: those in the key file, or those of the instance role if the configuration
 * selects it. Neither is a fallback for the other.
 */
import { once } from 'node:events'
import { fromInstanceMetadataSource } from '@smithy/credential-provider-imds'
import { rereading } from '../../../system/files/reads.ts'
import { NodeError } from '../../base/errors.ts'
import { readAwsCredentials, type AwsCredentials, type CredentialSettings } from './credentials.ts'

/** AWS publishes new credentials at least five minutes before the old ones expire. */
const REFRESH_MS = 60_000
/** The SDK's timeout for each of its three requests, which ends only an idle connection. */
const IDLE_TIMEOUT_MS = 2_000
const FETCH_TIMEOUT_MS = 7_000

const CODES = { floatingIps: 'E_PROVIDER_KEY', names: 'E_NAMES_KEY' } as const

export class AwsCredentialSource {
  readonly #section: keyof typeof CODES
  readonly #settings: CredentialSettings
  readonly #readFile = rereading(() => readAwsCredentials(this.#settings.keyFile, CODES[this.#section]))
  #cached: { credentials: AwsCredentials & { expiration?: Date }; askedMs: number } | undefined

  constructor(section: keyof typeof CODES, settings: CredentialSettings) {
    this.#section = section
    this.#settings = settings
  }

  /** A key file is read each time, so that a new key takes effect immediately. @throws NodeError */
  async get(signal: AbortSignal): Promise<AwsCredentials> {
    const code = CODES[this.#section]
    if (this.#settings.credentials !== 'instance-role') return this.#readFile()
    const [cached, nowMs] = [this.#cached, Date.now()]
    const isRecent = cached !== undefined && Math.abs(nowMs - cached.askedMs) < REFRESH_MS
    if (isRecent && Number(cached.credentials.expiration) > nowMs + REFRESH_MS) return cached.credentials
    // The old credentials bridge an outage of the metadata service, for as long as AWS accepts them.
    const credentials = await fetchRoleCredentials(code, signal).catch((error: unknown) => {
      if (cached === undefined) throw error
      return cached.credentials
    })
    this.#cached = { credentials, askedMs: nowMs }
    return credentials
  }

  /** Discards the credentials that AWS has rejected. @returns the remedy */
  rejected(): string {
    this.#cached = undefined
    return this.#settings.credentials === 'instance-role'
      ? "check the IAM policy of the instance role and this host's clock"
      : `check the credentials in ${this.#section}.keyFile, their IAM policy and this host's clock`
  }
}

/** Uses IMDSv2. The SDK's error texts are not shown, because they may quote the credentials. */
async function fetchRoleCredentials(code: NodeError['code'], canceled: AbortSignal): Promise<AwsCredentials> {
  const failure = (why: string, remedy: string) =>
    new NodeError(code, `cannot get the credentials of the instance role: ${why}`, { remedy })
  // Only the SDK's default chain, which DPR does not use, reads this variable.
  if (process.env['AWS_EC2_METADATA_DISABLED']?.toLowerCase() === 'true')
    throw failure('AWS_EC2_METADATA_DISABLED is set', 'unset the variable, or use a key file')
  const signal = AbortSignal.any([canceled, AbortSignal.timeout(FETCH_TIMEOUT_MS)])
  try {
    signal.throwIfAborted()
    // A provider is not reused, because it never requests a token again after one refusal.
    const provider = fromInstanceMetadataSource({ ec2MetadataV1Disabled: true, timeout: IDLE_TIMEOUT_MS })
    return await Promise.race([provider(), once(signal, 'abort').then(() => Promise.reject(signal.reason as Error))])
  } catch (error) {
    const { name, statusCode } = error as Error & { statusCode?: number }
    if (statusCode === 404) throw failure('this instance has no IAM role', 'attach an instance profile to the instance')
    if (name === 'InstanceMetadataV1FallbackError') {
      const remedy = "enable the instance's metadata service; in a container, set its hop limit to 2"
      throw failure('the metadata service is unreachable, or refuses an IMDSv2 token', remedy)
    }
    const remedy = 'check that the role trusts ec2.amazonaws.com, and AWS_EC2_METADATA_SERVICE_ENDPOINT if it is set'
    throw failure('the metadata service sent no valid credentials in time', remedy)
  }
}
