/** Defines the keys of `services`. Rules that involve several keys are in service-rules.ts. */
import { z } from 'zod'
import { POLICY_NAMES } from '../../../policy/types.ts'
import { containersSchema } from './container-keys.ts'
import { CHECK_DEFAULTS, impliedType } from './implied-check.ts'
import { key } from './key-notes.ts'
import { parsePortRange } from './ports.ts'
import * as a from './values.ts'

/** Maximum number of services. The member record and the eBPF datapath have space for this many. */
export const SERVICES_MAX = 1_024
/** Maximum size of the services in a shared document, as JSON. It equals the limit of a configuration file. */
export const SERVICES_BYTES_MAX = 1_048_576
/** Maximum lengths of the lists in one service. service-rules.ts limits the totals. */
export const PORTS_MAX = 64
export const VIPS_MAX = 256
const NODES_MAX = 1_024
export const PREFIXES_MAX = 1_024
/** Maximum number of arguments of a check program. A longer command line belongs in a script. */
const ARGUMENTS_MAX = 32

const checkType = a.oneOf(['tcp', 'web', 'http', 'https', 'udp', 'dns', 'program', 'none', 'missing'])

/** The keys of a health check other than its type. service-rules.ts validates which keys apply to which type. */
const checkKeys = {
  port: key(a.integer(1, 65_535).optional(), {
    otherwise: "`targetPort`, or the service's first port",
    is: 'port to check. Required for a TCP check of a UDP service, and for a UDP check of a TCP service',
  }),
  path: key(a.httpPath.optional(), { secret: 'query', otherwise: '`/`', is: '`web`, `http`, `https`: request path' }),
  host: key(a.hostName.optional(), {
    otherwise:
      "the IP address; `web` first tries the names in `names.records` and in the server's certificate; `dns` resolves no name",
    is: '`web`, `http`, `https`: Host header and TLS server name (SNI). With `https`, the certificate must match it. `dns`: a name that must have an A record',
  }),
  statuses: key(
    a
      .list('list of 100 to 599', a.integer(100, 599), '[200, 204]')
      .min(1, { error: 'list at least one status, or omit the key to accept 200 to 399' })
      .optional(),
    { otherwise: '200 to 399', is: '`http`, `https`: HTTP status codes that count as healthy' },
  ),
  intervalMs: key(a.integer(100, 3_600_000).default(CHECK_DEFAULTS.intervalMs), {
    is: 'interval between health checks in milliseconds, with up to 10% jitter',
  }),
  timeoutMs: key(a.integer(10, 60_000).optional(), {
    otherwise: '`2000` for `web`, otherwise `1000`',
    is: 'response timeout in milliseconds. `web` extends the timeout for a slow server. A `program` is killed',
  }),
  rise: key(a.integer(1, 100).default(CHECK_DEFAULTS.rise), {
    is: 'consecutive successful checks after which an unhealthy server becomes healthy',
  }),
  fall: key(a.integer(1, 100).default(CHECK_DEFAULTS.fall), {
    is: 'consecutive failed checks after which a healthy server becomes unhealthy',
  }),
  insecure: key(a.flag.optional(), { otherwise: '`false`', is: '`https`: skip certificate verification' }),
  ca: key(a.path.optional(), {
    otherwise: "the system's CA certificates",
    is: '`https`: PEM file with the CA certificate, or with the server certificate itself',
  }),
  send: key(a.payloadText.optional(), {
    secret: true,
    otherwise: 'none',
    is: '`tcp`, `udp`: request payload, sent as UTF-8. `udp` requires either `send` or `sendHex`',
  }),
  sendHex: key(a.payloadHex.optional(), {
    secret: true,
    otherwise: 'none',
    is: '`tcp`, `udp`: binary request payload. Spaces between bytes are allowed',
  }),
  expect: key(a.payloadText.optional(), {
    secret: true,
    otherwise: 'any response',
    is: '`tcp`, `udp`: text that the response must contain',
  }),
  expectHex: key(a.payloadHex.optional(), {
    secret: true,
    otherwise: 'any response',
    is: '`tcp`, `udp`: bytes that the response must contain',
  }),
  command: key(a.command.optional(), {
    secret: 'by mistake',
    otherwise: 'none',
    is: "`program`: the [check program](../health-checks.md#check-with-a-program), required. Runs with the daemon's privileges",
  }),
  args: key(
    a
      .list(`list of at most ${ARGUMENTS_MAX} strings`, a.argument, '["--timeout", "1"]')
      .max(ARGUMENTS_MAX, { error: `use at most ${ARGUMENTS_MAX} arguments` })
      .optional(),
    { secret: true, otherwise: 'none', is: '`program`: arguments of `command`, passed unchanged and without a shell' },
  ),
}

/** A named check belongs to no service, so no port implies its type. */
export const checkSchema = a.section({ type: checkType, ...checkKeys })

const serviceCheckType = key(checkType.optional(), {
  otherwise: '`web` on TCP ports 80, 443, 8080 and 8443, `dns` on port 53, otherwise the protocol',
  is:
    'health check type. `tcp`: the server answers a SYN, or exchanges the payloads. `web`: a GET request (with TLS on ' +
    'ports 443 and 8443) neither times out nor returns a 5xx status, and gets the normal response. `http`, `https`: ' +
    'the server returns one of `statuses` and the complete response body, or its first 64 KiB. `udp`: the server ' +
    "responds to a datagram. `dns`: the server responds to a DNS query over the service's protocol. `program`: " +
    '`command` exits with 0. `none`, or `check: none`: no check, not even the [implied one](../health-checks.md). ' +
    '`missing`: never passes; `dpr join` writes it for a check that it cannot copy',
})

const serviceCheck = z.strictObject(
  // `withCheckType` fills in an omitted type.
  { type: serviceCheckType as unknown as typeof checkType, ...checkKeys },
  { error: 'use a mapping such as { type: http, path: /healthz }, or none; without the key, the port implies a check' },
)

/** Includes the default names of services, such as `tcp/443@10.1.0.101`. */
export const CHECK_NAME = /^[A-Za-z\d][\w./@:-]{0,62}$/u

export const checksSchema = key(
  z
    .record(z.string().regex(CHECK_NAME), checkSchema, {
      error: ({ code }) =>
        code === 'invalid_key'
          ? 'name the check like a service, such as primary or tcp/5432'
          : 'use a mapping: { primary: { type: program, command: /usr/local/bin/is-primary } }',
    })
    .describe('mapping of names to checks')
    .optional(),
  {
    otherwise: 'none',
    is:
      '[named checks](../health-checks.md#named-checks) of this node, with the keys of `services[].check`. A service ' +
      'refers to one with `check: { use: NAME }`',
    reload: true,
  },
)

/** A list of 1 to `max` items. An empty list is an error, because it could mean all or none. */
function some<Item extends Parameters<typeof a.list>[1]>(what: string, max: number, item: Item, example: string) {
  return a
    .list(`list of 1 to ${max} ${what}`, item, example)
    .min(1, { error: `list at least one, such as ${example}, or remove the key` })
    .max(max, { error: `list at most ${max} ${what}` })
    .optional()
}

const service = a.service({
  name: key(a.serviceName.optional(), {
    otherwise: 'the protocol, first port and first VIP, such as `tcp/80` or `tcp/443@10.1.0.101`',
    is: 'name that identifies the service on all nodes, and in commands, status output and metrics',
  }),
  protocol: key(a.protocol, { is: 'transport protocol. To serve TCP and UDP on the same port, list two services' }),
  port: key(a.servicePort.optional(), {
    otherwise: 'none',
    is: 'port that clients connect to. Either `port` or `ports` is required',
  }),
  ports: key(some('ports or ranges', PORTS_MAX, a.portRange, '[21, 30000-30100]'), {
    otherwise: 'none',
    is: 'several ports or port ranges, which share their health and their backend nodes',
  }),
  vips: key(some('VIPs', VIPS_MAX, a.vip, '["10.1.0.101"]'), {
    otherwise: 'all VIPs and node IPs at which no other service lists the port',
    is: 'the only VIPs at which the service is offered',
  }),
  nodes: key(some('node names or `KEY=VALUE` labels', NODES_MAX, a.selector, '[web1, role=mail]'), {
    otherwise: 'all nodes',
    is: 'the nodes that run the service. All other nodes redirect its connections, and never serve them',
  }),
  backups: key(some('node names or `KEY=VALUE` labels', NODES_MAX, a.selector, '[web3]'), {
    otherwise: 'none',
    is: 'nodes that serve only while no other node of the service is healthy. Without `nodes`, all others are regular nodes',
  }),
  mode: key(a.oneOf(['single-primary', 'active-passive']).optional(), {
    otherwise: 'connections are balanced',
    is:
      '[one node gets all connections](../primary.md). `single-primary`: the node whose check passes. ' +
      '`active-passive`: the first healthy node in the order of `nodes`, and then of `backups`',
  }),
  failback: key(a.flag.optional(), {
    otherwise: '`true`',
    is: 'with `backups` or `active-passive`: whether a recovered node takes the new connections back',
  }),
  failClosed: key(a.flag.optional(), {
    otherwise: '`true` with `single-primary`, otherwise `false`',
    is: 'only nodes whose `check` passes get connections. If there is none, clients are refused. Needs the eBPF datapath',
  }),
  onMarkedDown: key(a.oneOf(['shutdown-sessions', 'keep-sessions']).optional(), {
    otherwise: '`shutdown-sessions` with a `mode`, otherwise `keep-sessions`',
    is: "`shutdown-sessions`: reset a node's open TCP connections when its `check` fails or it loses its role",
  }),
  targetPort: key(a.integer(1, 65_535).optional(), {
    otherwise: 'the service port, at the address that the client used',
    is: "the server's port at the node IP, to which the backend node translates `port`. May equal `port`. Needs the eBPF datapath",
  }),
  policy: key(a.oneOf(POLICY_NAMES).optional(), {
    otherwise: "the cluster's policy",
    is: 'load balancing policy of this service. `dpr policy set` does not change it',
  }),
  affinity: key(a.oneOf(['client']).optional(), {
    otherwise: 'none',
    is: '`client`: all connections from one address, or from one IPv6 /64, go to the same node. Replaces the policy',
  }),
  allow: key(some('addresses or CIDR blocks', PREFIXES_MAX, a.clientBlock, '["198.51.100.0/24"]'), {
    otherwise: 'all clients',
    is: 'the only clients that may connect. Nodes drop the connection attempts of all others',
  }),
  deny: key(some('addresses or CIDR blocks', PREFIXES_MAX, a.clientBlock, '["203.0.113.7"]'), {
    otherwise: 'none',
    is: 'clients that may not connect, even if `allow` lists them',
  }),
  containers: containersSchema,
  check: serviceCheck.optional(),
})

/** Gives a written check the type that its port implies. Documents then name the type, which 0.4.0 requires. */
function withCheckType(entry: z.output<typeof service>): z.output<typeof service> {
  const { protocol, port, ports, targetPort, check } = entry
  if (check === undefined || check.type !== undefined) return entry
  const { type: _type, ...others } = check
  const checked = check.port ?? targetPort ?? port ?? parsePortRange(ports?.[0] ?? 0)?.first ?? 0
  return { ...entry, check: { type: impliedType(protocol, checked), ...others } }
}

export const servicesSchema = key(
  a
    .list(`list of 1 to ${SERVICES_MAX} services`, service.overwrite(withCheckType), '[{ protocol: tcp, port: 80 }]')
    .min(1, { error: 'use at least one service, such as [{ protocol: tcp, port: 80 }]' })
    .max(SERVICES_MAX, { error: `use at most ${SERVICES_MAX} services` }),
  {
    is: 'the [services](../services.md) to load balance. Must be the same on every node. Omit it with `kubernetes`',
    reload: 'not with nat',
    flag: {
      name: 'services',
      commands: ['init'],
      kind: 'services',
      summary: 'comma-separated services to load balance, each PROTOCOL/PORT',
    },
  },
)
