/**
 * The EC2 API: moto behind a proxy that injects faults and reports moves. Each server is a network interface in one
 * subnet. The proxy also corrects what moto 5.1 does differently from the API reference:
 *
 * - moto cannot filter by secondary or IPv6 addresses, so these filters are dropped
 * - moto chooses MAC addresses, and lists every Elastic IP at the primary private IP
 * - moto assigns an address without checking, or removing it from, the network interface that has it
 */
import { EC2 } from '@aws-sdk/client-ec2'
import { formatIpBlock, ipBlockOf, parseIp } from '../../../node/base/config/ip.ts'
import type { Account, ApiRequest, ApiResponse, Emulator, FloatingIp } from './account.ts'
import { startMoto } from './moto.ts'

const CREDENTIALS = { accessKeyId: 'AKIAEXAMPLE0123456789', secretAccessKey: 'the/secret+access+key/0123456789' }
const UNSUPPORTED_FILTERS = new Set(['addresses.private-ip-address', 'ipv6-addresses.ipv6-address'])
const MOVES = new Set(['AssociateAddress', 'AssignPrivateIpAddresses', 'AssignIpv6Addresses', 'UnassignIpv6Addresses'])
const HEADERS = { 'content-type': 'text/xml' }

interface Nic {
  id: string
  name: string
  mac: string
  motoMac: string
  /** The primary private IP first. */
  ips: string[]
  anchor: string
}

/** @param isElastic whether the IPv4 floating IPs are Elastic IPs, instead of secondary private IPs */
export async function awsApi(account: Account, region: string, isElastic: boolean): Promise<Emulator> {
  const moto = await startMoto()
  const ec2 = new EC2({
    endpoint: moto.endpoint,
    region,
    credentials: CREDENTIALS,
    defaultsMode: 'legacy',
    maxAttempts: 1,
  })
  const api = new AwsApi(account, ec2, moto)
  await api.createResources(isElastic).catch(async (error: unknown) => {
    await api.close()
    throw error
  })
  return api
}

class AwsApi implements Emulator {
  readonly basePath = ''
  readonly keyFileText = `aws_access_key_id=${CREDENTIALS.accessKeyId}\naws_secret_access_key=${CREDENTIALS.secretAccessKey}\n`
  readonly #account: Account
  readonly #ec2: EC2
  readonly #moto: Awaited<ReturnType<typeof startMoto>>
  readonly #nics: Nic[] = []
  /** The Elastic IPs, each with the private IP of its latest association. */
  readonly #elastic = new Map<FloatingIp, { AllocationId: string; privateIp?: string }>()
  /** Requests run one at a time, because a correction takes several calls to moto. */
  #queue: Promise<unknown> = Promise.resolve()

  constructor(account: Account, ec2: EC2, moto: Awaited<ReturnType<typeof startMoto>>) {
    this.#account = account
    this.#ec2 = ec2
    this.#moto = moto
  }

  async createResources(isElastic: boolean): Promise<void> {
    const { servers, ips } = this.#account
    const floating = ips.map(({ address }) => address)
    const ipv4 = [...(isElastic ? [] : floating), ...servers[0]!.addresses].find(isIpv4)!
    const ipv6 = floating.find((address) => !isIpv4(address))
    const CidrBlock = blockOf(ipv4, 16)
    const { Vpc } = await this.#ec2.createVpc({ CidrBlock })
    const Ipv6CidrBlock = ipv6 && blockOf(ipv6, 64)
    const { Subnet } = await this.#ec2.createSubnet({ VpcId: Vpc!.VpcId, CidrBlock, Ipv6CidrBlock })
    for (const { name, mac, addresses, anchor } of servers) {
      const own = [...new Set([...addresses.filter(isIpv4), ...(anchor === undefined ? [] : [anchor])])]
      const { NetworkInterface: nic } = await this.#ec2.createNetworkInterface({
        SubnetId: Subnet!.SubnetId,
        PrivateIpAddresses: own.map((PrivateIpAddress, i) => ({ PrivateIpAddress, Primary: i === 0 })),
      })
      const [id, motoMac] = [nic!.NetworkInterfaceId!, nic!.MacAddress!]
      this.#nics.push({ id, name, mac, motoMac, ips: own, anchor: anchor ?? own[0]! })
    }
    for (const ip of ips) {
      if (isElastic && isIpv4(ip.address)) {
        const { AllocationId } = await this.#ec2.allocateAddress({ Domain: 'vpc', Address: ip.address })
        this.#elastic.set(ip, { AllocationId: AllocationId! })
      }
      if (ip.server !== undefined) await this.#attach(ip, ip.server)
    }
  }

  idOf(server: string): string {
    return this.#nicOf(server).id
  }

  respond(request: ApiRequest): Promise<ApiResponse> {
    return this.#inTurn(() => this.#respond(request))
  }

  async reassign(ip: FloatingIp, server: string | undefined): Promise<void> {
    await this.#inTurn(async () => {
      await this.#detach(ip, ip.server)
      if (server !== undefined) await this.#attach(ip, server)
      ip.server = server
    })
    await this.#account.move(ip.address, server)
  }

  async close(): Promise<void> {
    this.#ec2.destroy()
    await this.#moto.close()
  }

  #inTurn<Result>(work: () => Promise<Result>): Promise<Result> {
    const result = this.#queue.then(work)
    this.#queue = result.catch(() => undefined)
    return result
  }

  async #respond({ authorization, body }: ApiRequest): Promise<ApiResponse> {
    const { fault } = this.#account
    const form = new URLSearchParams(body)
    const action = form.get('Action') ?? ''
    if (fault === 'outage') return failure(503, 'Unavailable', 'The server is overloaded.')
    if (fault === 'rate-limited') return failure(503, 'RequestLimitExceeded', 'Request limit exceeded.')
    if (fault === 'expired') return failure(400, 'RequestExpired', 'Request has expired.')
    if (!authorization.includes(`Credential=${CREDENTIALS.accessKeyId}/`)) {
      return failure(401, 'AuthFailure', 'AWS was not able to validate the provided access credentials')
    }
    if (MOVES.has(action) && form.get('DryRun') !== 'true') return await this.#move(action, form, authorization)
    // Another account sees none of the addresses and subnets.
    if (fault === 'foreign' && action.startsWith('Describe') && !body.includes('Name=private-ip-address&')) {
      return { status: 200, headers: HEADERS, body: `<${action}Response></${action}Response>` }
    }
    return await this.#forward(form, authorization)
  }

  async #move(action: string, form: URLSearchParams, authorization: string): Promise<ApiResponse> {
    const account = this.#account
    const address = form.get('PrivateIpAddress.1') ?? form.get('Ipv6Addresses.1')
    const ip = account.visibleIps.find((one) => {
      return one.address === address || this.#elastic.get(one)?.AllocationId === form.get('AllocationId')
    })
    const nic = this.#nics.find(({ id }) => id === form.get('NetworkInterfaceId'))
    if (ip === undefined) return failure(400, 'InvalidParameterValue', 'The address does not exist.')
    if (nic === undefined) return failure(400, 'InvalidNetworkInterfaceID.NotFound', 'The interface does not exist.')
    if (account.fault === 'locked')
      return failure(400, 'IncorrectInstanceState', 'The instance is not in a valid state.')
    const privateIp = form.get('PrivateIpAddress') ?? nic.ips[0]!
    if (!nic.ips.includes(privateIp)) return failure(400, 'InvalidParameterValue', `${nic.id} has no ${privateIp}.`)
    const [old, isRemoval] = [ip.server, action === 'UnassignIpv6Addresses']
    const mayTake = (form.get('AllowReassociation') ?? form.get('AllowReassignment')) === 'true'
    if (isRemoval ? old !== nic.name : old !== undefined && !mayTake) {
      return failure(400, 'InvalidParameterValue', `${ip.address} is assigned to another network interface.`)
    }
    if (!isRemoval && !account.takesEffect()) {
      return { status: 200, headers: HEADERS, body: `<${action}Response></${action}Response>` }
    }
    if (!isRemoval) await this.#detach(ip, old)
    const response = await this.#forward(form, authorization)
    if (response.status !== 200) throw new Error(`moto has rejected ${action}: ${response.body}`)
    ip.server = isRemoval ? undefined : nic.name
    const elastic = this.#elastic.get(ip)
    if (elastic !== undefined) elastic.privateIp = privateIp
    // EC2 has no way to report a move that fails after its confirmation.
    account.move(ip.address, ip.server).catch(() => undefined)
    return response
  }

  async #forward(form: URLSearchParams, authorization: string): Promise<ApiResponse> {
    const dropped = [...form].flatMap(([key, value]) =>
      UNSUPPORTED_FILTERS.has(value) ? [key.replace(/Name$/u, '')] : [],
    )
    const body = new URLSearchParams([...form].filter(([key]) => !dropped.some((prefix) => key.startsWith(prefix))))
    const response = await fetch(this.#moto.endpoint, { method: 'POST', headers: { authorization }, body })
    let text = await response.text()
    for (const { motoMac, mac } of this.#nics) text = text.replaceAll(motoMac, mac)
    if (form.get('Action') === 'DescribeAddresses') {
      for (const [{ address }, { privateIp }] of this.#elastic) {
        const field = new RegExp(`(<publicIp>${address}<(?:(?!<publicIp>)[^])*?<privateIpAddress>)[^<]*`, 'u')
        text = text.replace(field, (_, before: string) => before + privateIp)
      }
    }
    return { status: response.status, headers: HEADERS, body: text }
  }

  async #attach(ip: FloatingIp, server: string): Promise<void> {
    const { id: NetworkInterfaceId, anchor } = this.#nicOf(server)
    const elastic = this.#elastic.get(ip)
    if (elastic !== undefined) {
      elastic.privateIp = anchor
      await this.#ec2.associateAddress({ NetworkInterfaceId, AllocationId: elastic.AllocationId })
    } else if (isIpv4(ip.address)) {
      await this.#ec2.assignPrivateIpAddresses({ NetworkInterfaceId, PrivateIpAddresses: [ip.address] })
    } else await this.#ec2.assignIpv6Addresses({ NetworkInterfaceId, Ipv6Addresses: [ip.address] })
  }

  async #detach(ip: FloatingIp, server: string | undefined): Promise<void> {
    if (server === undefined) return
    const NetworkInterfaceId = this.idOf(server)
    if (this.#elastic.has(ip)) await this.#ec2.disassociateAddress({ PublicIp: ip.address })
    else if (isIpv4(ip.address)) {
      await this.#ec2.unassignPrivateIpAddresses({ NetworkInterfaceId, PrivateIpAddresses: [ip.address] })
    } else await this.#ec2.unassignIpv6Addresses({ NetworkInterfaceId, Ipv6Addresses: [ip.address] })
  }

  #nicOf(server: string): Nic {
    return this.#nics.find(({ name }) => name === server)!
  }
}

function isIpv4(address: string): boolean {
  return !address.includes(':')
}

function blockOf(address: string, prefixLength: number): string {
  return formatIpBlock(ipBlockOf(parseIp(address)!, prefixLength))
}

function failure(status: number, code: string, message: string): ApiResponse {
  const error = `<Error><Code>${code}</Code><Message>${message}</Message></Error>`
  return { status, headers: HEADERS, body: `<Response><Errors>${error}</Errors><RequestID>0</RequestID></Response>` }
}
