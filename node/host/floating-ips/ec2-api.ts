/** Sends the EC2 SDK's requests with the configured credentials and DPR's limits, and converts its errors. */
import { EC2Client } from '@aws-sdk/client-ec2'
import { z } from 'zod'
import { isServerId } from '../../base/config/floating-ip-keys.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import { NodeError } from '../../base/errors.ts'
import { AWS_CLIENT_OPTIONS, awsDetail, awsFailure, rejectsCredentials } from '../provider-api/aws.ts'
import { AwsCredentialSource } from '../provider-api/aws-credentials.ts'
import type { AwsCredentials } from '../provider-api/credentials.ts'
import { AddressLocked } from '../provider-api/errors.ts'
import { invalidResponse, sendRequest, type HttpRequest } from './api.ts'

export const PROVIDER = 'AWS'
/** The filters match a few resources, but EC2 may return pages without any. */
const PAGES_MAX = 100
/** Error codes: the instance or the network interface is changing its state. */
const LOCK_CODES = new Set(['IncorrectState', 'IncorrectInstanceState'])
/** The end of a complete response. The SDK takes any other XML, such as a proxy's error page, for an empty list. */
const RESPONSE_END = /<\/\w+Response>$/u
const RESPONSE_END_CHARACTERS_MAX = 100

const serverId = z.string().refine(isServerId)
/** An id or an address, which may be empty. */
const word = serverId.or(z.literal('')).optional()
const listOf = (fields: z.ZodRawShape) => z.array(z.object(fields)).optional()
/** The fields that DPR interprets, in the responses to all requests. The SDK does not enforce their types. */
const responseFields = z.object({
  Addresses: listOf({ PublicIp: word, NetworkInterfaceId: word }),
  NetworkInterfaces: listOf({ NetworkInterfaceId: serverId, Ipv6Addresses: listOf({ Ipv6Address: word }) }),
  Subnets: listOf({ CidrBlock: word, Ipv6CidrBlockAssociationSet: listOf({ Ipv6CidrBlock: word }) }),
})

export class Ec2Api {
  /** Number of requests so far. */
  requests = 0
  readonly #settings: FloatingIpSettings
  readonly #source: AwsCredentialSource

  constructor(settings: FloatingIpSettings) {
    this.#settings = settings
    this.#source = new AwsCredentialSource('floatingIps', settings)
  }

  /**
   * Sends a request.
   * @param subject the address or the kind of resource, for error messages
   */
  async call<Result>(subject: string, signal: AbortSignal, send: (ec2: EC2Client) => Promise<Result>): Promise<Result> {
    const { region = '' } = this.#settings
    const { endpoint = `https://ec2.${region}.amazonaws.com${region.startsWith('cn-') ? '.cn' : ''}` } = this.#settings
    const credentials = await this.#source.get(signal)
    // The SDK's own handler limits neither the size of a response nor the time for its body.
    const handle = async ({ method, path, headers, body }: Required<HttpRequest> & { path: string }) => {
      const url = new URL(endpoint).origin + path
      const { status, text } = await sendRequest(PROVIDER, url, { method, headers, body }, signal)
      const isComplete = RESPONSE_END.test(text.trimEnd().slice(-RESPONSE_END_CHARACTERS_MAX))
      if (status < 300 && !isComplete) throw invalidResponse(PROVIDER, 'not an EC2 response')
      return { response: { statusCode: status, headers: {}, body: Buffer.from(text) } }
    }
    this.requests++
    try {
      const result = await send(
        new EC2Client({ ...AWS_CLIENT_OPTIONS, credentials, region, endpoint, requestHandler: { handle } }),
      )
      // A dry run has no result.
      if (responseFields.safeParse(result ?? {}).success) return result
      throw invalidResponse(PROVIDER, 'unexpected fields')
    } catch (error) {
      if (error instanceof NodeError) throw error
      throw (
        awsFailure(PROVIDER, error, 'E_PROVIDER_API') ??
        convertRejection(error as Error, subject, credentials, this.#source)
      )
    }
  }

  async pages<Page extends { NextToken?: string | undefined }>(
    subject: string,
    signal: AbortSignal,
    send: (ec2: EC2Client, token: string | undefined) => Promise<Page>,
  ): Promise<Page[]> {
    const pages: Page[] = []
    while (pages.length < PAGES_MAX) {
      const page = await this.call(subject, signal, (ec2) => send(ec2, pages.at(-1)?.NextToken))
      pages.push(page)
      if (!page.NextToken) return pages
    }
    throw invalidResponse(PROVIDER, `more than ${PAGES_MAX} pages`)
  }
}

function convertRejection(
  error: Error,
  subject: string,
  credentials: AwsCredentials,
  source: AwsCredentialSource,
): NodeError {
  if (LOCK_CODES.has(error.name)) return new AddressLocked(PROVIDER, subject)
  const detail = awsDetail(`${error.name}: ${error.message}`, credentials)
  if (!rejectsCredentials(error)) {
    return new NodeError('E_PROVIDER_API', `${PROVIDER} rejected a request for ${subject} (${detail})`)
  }
  return new NodeError('E_PROVIDER_API', `${PROVIDER} rejected the credentials (${detail})`, {
    remedy: source.rejected(),
  })
}
