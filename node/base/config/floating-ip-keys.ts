/** The keys of the `floatingIps` section, which configures VIPs that a provider's API moves. */
import { z } from 'zod'
import { isPrivateIpv4 } from './ip.ts'
import { key } from './key-notes.ts'
import * as a from './values.ts'

/** These limits must match gossip/types.ts, which commands do not load. */
const FLOATING_IPS_MAX = 16
const SERVER_ID_MAX = 64

/** The slowest providers need several minutes for a move. */
export const MOVE_TIMEOUT_MS_MAX = 900_000

/** Enough for two nodes with one address. */
const READS_PER_HOUR_MIN = 12
const READS_PER_HOUR_MAX = 1_000_000

export const FLOATING_IP_PROVIDERS = ['hetzner', 'digitalocean', 'aws', 'hook'] as const

const ANCHORS_RIGHT = 'map each floating IP to its anchor, with a space after the colon: { 203.0.113.10: 10.19.0.5 }'

export const floatingIpsSchema = a.section({
  provider: key(a.oneOf(FLOATING_IP_PROVIDERS), {
    is: 'provider whose API moves the [floating IPs](../floating-ips.md)',
    flag: {
      name: 'provider',
      commands: ['init'],
      kind: 'text',
      summary: 'provider of the floating IPs: hetzner, digitalocean, aws or hook',
    },
  }),
  addresses: key(
    a
      .list(`list of 1 to ${FLOATING_IPS_MAX} unicast IPv4 or IPv6 addresses`, a.vip, '["203.0.113.10"]')
      .min(1, { error: 'list at least one address' })
      .max(FLOATING_IPS_MAX, { error: `use at most ${FLOATING_IPS_MAX} addresses` }),
    {
      is: 'floating IPs that this node serves and may take over. List the same addresses on every node',
      flag: {
        name: 'floating-ip',
        commands: ['init'],
        kind: 'list',
        summary: "comma-separated floating IPs, which the provider's API moves between the nodes",
      },
    },
  ),
  anchors: key(
    z
      .record(z.string(), z.string({ error: ANCHORS_RIGHT }).pipe(a.unicast), { error: ANCHORS_RIGHT })
      .describe('mapping of floating IPs to IPv4 addresses')
      .optional(),
    {
      otherwise: 'none',
      is: "for each floating IP that the provider translates by 1:1 NAT, this host's address at which it arrives",
      flag: {
        name: 'anchor',
        commands: ['init'],
        kind: 'pairs',
        summary: "this host's address at which a floating IP arrives by NAT, or FLOATING-IP=ANCHOR pairs",
      },
    },
  ),
  credentials: key(a.oneOf(['key-file', 'instance-role']).optional(), {
    secret: 'by mistake',
    otherwise: 'the key file',
    is: '`aws`: `instance-role` uses the [IAM role of the instance](../floating-ips.md#aws) instead of `keyFile`',
    flag: {
      name: 'provider-credentials',
      commands: ['init'],
      kind: 'text',
      summary: 'source of the AWS credentials: key-file (default) or instance-role',
    },
  }),
  keyFile: key(a.path.default('/etc/dpr/provider.key'), {
    secret: 'by mistake',
    is: 'file with the API token or the AWS credentials. Must have mode 0600. It is read for every request',
    flag: {
      name: 'provider-key-file',
      commands: ['init'],
      kind: 'text',
      summary: "file with the provider's API token or the AWS credentials",
    },
  }),
  server: key(a.ascii('server id', 'use the id that the provider shows', (id) => isServerId(id)).optional(), {
    otherwise: "looked up by this host's addresses; for `hook`, the node's name",
    is: "this host's id at the provider. For AWS, the id of the network interface",
  }),
  region: key(a.ascii('AWS region', 'use a region such as eu-central-1', (name) => REGION.test(name)).optional(), {
    otherwise: 'required for `aws`',
    is: '`aws`: region of the instances',
    flag: { name: 'region', commands: ['init'], kind: 'text', summary: 'AWS region of the instances' },
  }),
  endpoint: key(a.apiUrl.optional(), {
    secret: 'query',
    otherwise: "the provider's API",
    is: 'base URL of the API, such as a proxy',
    flag: {
      name: 'provider-endpoint',
      commands: ['init'],
      kind: 'text',
      summary: "base URL of the provider's API, such as a proxy",
    },
  }),
  hook: key(a.path.optional(), {
    secret: 'by mistake',
    otherwise: 'required for `hook`',
    is: '`hook`: [program](../floating-ips.md#other-providers) that reads and changes an assignment',
    flag: {
      name: 'provider-hook',
      commands: ['init'],
      kind: 'text',
      summary: 'program that moves a floating IP, for the provider hook',
    },
  }),
  readsPerHour: key(a.integer(READS_PER_HOUR_MIN, READS_PER_HOUR_MAX).optional(), {
    otherwise: 'no limit; an idle cluster makes up to 540',
    is: '[limit](../floating-ips.md#rate-limits) on the requests per hour with which all nodes together read the assignments. Use the same value on every node',
    flag: {
      name: 'provider-reads-per-hour',
      commands: ['init'],
      kind: 'number',
      summary: "limit on the cluster's read requests to the provider's API",
    },
  }),
  moveTimeoutMs: key(a.integer(1_000, MOVE_TIMEOUT_MS_MAX).default(120_000), {
    is: 'time in milliseconds that one move may take. A hook is killed after it, and a stop waits at most this long',
  }),
})

const REGION = /^[a-z]+(?:-[a-z]+)+-\d+$/u

/** Whether the provider delivers the address by 1:1 NAT: a DigitalOcean reserved IPv4 address, or an AWS Elastic IP. */
export function needsAnchor(provider: string, address: string): boolean {
  return !address.includes(':') && (provider === 'digitalocean' || (provider === 'aws' && !isPrivateIpv4(address)))
}

/** Says which address to use as the anchor. */
export function anchorAdvice(provider: string): string {
  return provider === 'aws'
    ? 'a private IP of this instance'
    : "this Droplet's anchor IP, or its public IP if it runs a custom image"
}

export function isServerId(text: string): boolean {
  return /^[!-~]+$/u.test(text) && text.length <= SERVER_ID_MAX
}
