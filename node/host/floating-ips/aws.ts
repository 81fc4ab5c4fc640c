/**
 * Floating IPs in an AWS VPC, through the official SDK. A server is a network interface. The kind of an address follows
 * from the configuration:
 *
 *     with an anchor    Elastic IP, associated with the anchor
 *     other IPv4        secondary private IP in the subnet
 *     IPv6              address in the subnet
 *
 * EC2 confirms a move at once, and has no way to tell when packets follow.
 */
import {
  AssignIpv6AddressesCommand,
  AssignPrivateIpAddressesCommand,
  AssociateAddressCommand,
  DescribeAddressesCommand,
  DescribeNetworkInterfacesCommand,
  DescribeSubnetsCommand,
  UnassignIpv6AddressesCommand,
  type Address,
  type Filter,
  type NetworkInterface,
  type Subnet,
} from '@aws-sdk/client-ec2'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { canonicalIp, isIn, parseIp, parseIpBlock } from '../../base/config/ip.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import { NodeError } from '../../base/errors.ts'
import type { Assignment, Assignments, FloatingIpProvider, HostIdentity } from './provider.ts'
import { addressNotFound, requireAll, soleServer } from './api.ts'
import { Ec2Api, PROVIDER } from './ec2-api.ts'

/** Maximum number of filter values in a request. */
const FILTER_VALUES_MAX = 200

type Entries = Map<string, Assignment | NodeError>

export class AwsProvider implements FloatingIpProvider {
  readonly #settings: FloatingIpSettings
  readonly #api: Ec2Api
  /** Id of this host's network interface, once it is known. */
  #ownId: string | undefined
  /** The subnet of this host's network interface. Other VPCs may use the same private addresses. */
  #subnetId: string | undefined

  constructor(settings: FloatingIpSettings) {
    this.#settings = settings
    this.#api = new Ec2Api(settings)
    this.#ownId = settings.server
  }

  /** Finds the network interfaces by address, and confirms them by MAC address. */
  async identify({ addresses, macs }: HostIdentity, signal: AbortSignal): Promise<string> {
    const { server, anchors = {} } = this.#settings
    if (server !== undefined) return server
    const Values = addresses.filter((address) => !isIpv6Text(address)).slice(0, FILTER_VALUES_MAX)
    const found = Values.length === 0 ? [] : await this.#interfaces([{ Name: 'private-ip-address', Values }], signal)
    const own = found.filter(({ MacAddress = '' }) => macs.includes(MacAddress))
    const anchored = own.filter((one) => Object.values(anchors).some((anchor) => has(one, anchor)))
    const id = soleServer(PROVIDER, anchored.map(idOf), own.map(idOf))
    this.#ownId = id
    this.#subnetId = own.find((one) => idOf(one) === id)!.SubnetId
    return id
  }

  async current(signal: AbortSignal): Promise<Assignments> {
    const { addresses } = this.#settings
    const before = this.#api.requests
    const byAddress: Entries = new Map()
    for (const [kind, some] of Map.groupBy(addresses, (address) => this.#kindOf(address))) {
      const entries = kind === 'elastic' ? await this.#readElastic(some, signal) : await this.#readSubnet(some, signal)
      for (const [address, entry] of entries) byAddress.set(address, entry)
    }
    return { byAddress, requests: this.#api.requests - before }
  }

  async assign(address: string, server: string, signal: AbortSignal): Promise<void> {
    if (!this.#settings.addresses.includes(address)) throw notFound(address)
    if (this.#kindOf(address) === 'elastic') return await this.#associate(address, server, false, signal)
    const entry = (await this.#readSubnet([address], signal)).get(address)!
    if (entry instanceof NodeError) throw entry
    if (entry.server === server) return
    if (!isIpv6Text(address)) {
      const input = { NetworkInterfaceId: server, PrivateIpAddresses: [address], AllowReassignment: true }
      await this.#api.call(address, signal, (ec2) => ec2.send(new AssignPrivateIpAddressesCommand(input)))
      return
    }
    // EC2 cannot reassign an IPv6 address in one step.
    const at = (NetworkInterfaceId: string) => ({ NetworkInterfaceId, Ipv6Addresses: [address] })
    const { server: old } = entry
    if (old !== undefined)
      await this.#api.call(address, signal, (ec2) => ec2.send(new UnassignIpv6AddressesCommand(at(old))))
    await this.#api.call(address, signal, (ec2) => ec2.send(new AssignIpv6AddressesCommand(at(server))))
  }

  /** Only Elastic IPs have a dry run. */
  async check(server: string, signal: AbortSignal): Promise<boolean> {
    const { addresses } = this.#settings
    requireAll(await this.current(signal))
    const elastic = addresses.filter((address) => this.#kindOf(address) === 'elastic')
    for (const address of elastic) await this.#associate(address, server, true, signal)
    return elastic.length === addresses.length
  }

  #kindOf(address: string): 'elastic' | 'private' | 'ipv6' {
    if (this.#settings.anchors?.[address] !== undefined) return 'elastic'
    return isIpv6Text(address) ? 'ipv6' : 'private'
  }

  async #associate(address: string, server: string, DryRun: boolean, signal: AbortSignal): Promise<void> {
    const anchor = this.#settings.anchors![address]!
    const all = await this.#elasticIps([], signal)
    const { AllocationId } = all.find(({ PublicIp }) => PublicIp === address) ?? {}
    if (AllocationId === undefined) throw notFound(address)
    // EC2 would silently disassociate the Elastic IP that the anchor has.
    const { PublicIp: present } =
      all.find((ip) => ip.NetworkInterfaceId === server && ip.PrivateIpAddress === anchor) ?? {}
    if (present === address && !DryRun) return
    if (present !== undefined && !(DryRun && this.#settings.addresses.includes(present))) {
      throw new NodeError(
        'E_PROVIDER_API',
        `the anchor ${anchor} of ${address} already has the Elastic IP ${present}`,
        {
          remedy: 'add a secondary private IP to the network interface, and use it in floatingIps.anchors',
        },
      )
    }
    const input = {
      AllocationId,
      NetworkInterfaceId: server,
      PrivateIpAddress: anchor,
      AllowReassociation: true,
      DryRun,
    }
    await this.#api.call(address, signal, (ec2) =>
      ec2.send(new AssociateAddressCommand(input)).catch((error: Error) => {
        if (error.name !== 'DryRunOperation') throw error
      }),
    )
  }

  async #readElastic(addresses: readonly string[], signal: AbortSignal): Promise<Entries> {
    // With a filter instead of a list of addresses, an unknown address does not fail the request.
    const found = await this.#elasticIps([{ Name: 'public-ip', Values: [...addresses] }], signal)
    return new Map(
      addresses.map((address): [string, Assignment | NodeError] => {
        const ip = found.find(({ PublicIp }) => PublicIp === address)
        if (ip === undefined) return [address, notFound(address)]
        const server = ip.NetworkInterfaceId || undefined
        // At another private IP of this host, the address is of no use. As an unassigned address, it gets repaired.
        const missesAnchor = server === this.#ownId && ip.PrivateIpAddress !== this.#settings.anchors![address]
        return [address, { server: missesAnchor ? undefined : server }]
      }),
    )
  }

  /** Reads subnet addresses of one family. Such an address exists only while a network interface has it. */
  async #readSubnet(addresses: readonly string[], signal: AbortSignal): Promise<Entries> {
    const inSubnet = await this.#subnetFilters(signal)
    const Name = isIpv6Text(addresses[0]!) ? 'ipv6-addresses.ipv6-address' : 'addresses.private-ip-address'
    const found = await this.#interfaces([...inSubnet, { Name, Values: [...addresses] }], signal)
    const entries: Entries = new Map()
    let subnets: Subnet[] | undefined
    for (const address of addresses) {
      const holders = found.filter((one) => has(one, address))
      if (holders.some(({ PrivateIpAddress }) => PrivateIpAddress === address))
        entries.set(address, primaryAddress(address))
      else if (holders.length > 1) entries.set(address, ambiguousAddress(address))
      else if (holders.length === 1) entries.set(address, { server: idOf(holders[0]!) })
      else {
        subnets ??= await this.#subnets(inSubnet, signal)
        entries.set(
          address,
          subnets.some((one) => contains(one, address)) ? { server: undefined } : outsideSubnet(address),
        )
      }
    }
    return entries
  }

  /** Returns no filter while this host's network interface is unknown. */
  async #subnetFilters(signal: AbortSignal): Promise<Filter[]> {
    const { server } = this.#settings
    if (this.#subnetId === undefined && server !== undefined) {
      const [own] = await this.#interfaces([{ Name: 'network-interface-id', Values: [server] }], signal)
      if (own === undefined) {
        throw new NodeError('E_PROVIDER_API', `${PROVIDER} lists no network interface ${server}`, {
          remedy: "set floatingIps.server to the id of this host's network interface (eni-…), or remove the key",
        })
      }
      this.#subnetId = own.SubnetId
    }
    return this.#subnetId === undefined ? [] : [{ Name: 'subnet-id', Values: [this.#subnetId] }]
  }

  async #elasticIps(Filters: Filter[], signal: AbortSignal): Promise<Address[]> {
    const command = new DescribeAddressesCommand(Filters.length > 0 ? { Filters } : {})
    return (await this.#api.call('Elastic IPs', signal, (ec2) => ec2.send(command))).Addresses ?? []
  }

  async #interfaces(Filters: Filter[], signal: AbortSignal): Promise<NetworkInterface[]> {
    const pages = await this.#api.pages('network interfaces', signal, (ec2, NextToken) =>
      ec2.send(new DescribeNetworkInterfacesCommand({ Filters, NextToken })),
    )
    return pages.flatMap((page) => page.NetworkInterfaces ?? [])
  }

  async #subnets(Filters: Filter[], signal: AbortSignal): Promise<Subnet[]> {
    const pages = await this.#api.pages('subnets', signal, (ec2, NextToken) =>
      ec2.send(new DescribeSubnetsCommand({ ...(Filters.length > 0 && { Filters }), NextToken })),
    )
    return pages.flatMap((page) => page.Subnets ?? [])
  }
}

function idOf({ NetworkInterfaceId = '' }: NetworkInterface): string {
  return NetworkInterfaceId
}

function has({ PrivateIpAddresses = [], Ipv6Addresses = [] }: NetworkInterface, address: string): boolean {
  return (
    PrivateIpAddresses.some(({ PrivateIpAddress }) => PrivateIpAddress === address) ||
    Ipv6Addresses.some(({ Ipv6Address = '' }) => canonicalIp(Ipv6Address) === address)
  )
}

function contains({ CidrBlock, Ipv6CidrBlockAssociationSet = [] }: Subnet, address: string): boolean {
  return [CidrBlock, ...Ipv6CidrBlockAssociationSet.map(({ Ipv6CidrBlock }) => Ipv6CidrBlock)].some((text = '') => {
    const block = parseIpBlock(text)
    return block !== undefined && isIn(block, parseIp(address)!)
  })
}

function notFound(address: string): NodeError {
  return addressNotFound(PROVIDER, address, 'account and region')
}

function outsideSubnet(address: string): NodeError {
  return new NodeError('E_PROVIDER_API', `${PROVIDER} lists no subnet of this host that contains ${address}`, {
    remedy:
      'correct floatingIps.addresses, or put all nodes in one subnet, which a secondary IP cannot leave; ' +
      'for an Elastic IP, add its private IP to floatingIps.anchors',
  })
}

function primaryAddress(address: string): NodeError {
  return new NodeError(
    'E_PROVIDER_API',
    `${address} is the primary private IP of a network interface, and cannot move`,
    {
      remedy: 'list an unused address of the subnet in floatingIps.addresses',
    },
  )
}

function ambiguousAddress(address: string): NodeError {
  return new NodeError('E_PROVIDER_API', `${PROVIDER} lists ${address} in several VPCs`, {
    remedy: "set floatingIps.server to the id of this host's network interface",
  })
}
