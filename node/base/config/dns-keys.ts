/** The keys of the `names` section, which configures DNS failover. rules.ts checks which keys each provider needs. */
import { key } from './key-notes.ts'
import * as a from './values.ts'

/** Maximum number of DNS records. Each record is queried separately. */
export const RECORDS_MAX = 16
/**
 * Maximum DNS TTL. A longer TTL would be pointless, because resolvers that cache a record for an hour miss nearly all
 * updates.
 */
const TTL_SECONDS_MAX = 3_600

export const namesSchema = a.section({
  provider: key(a.oneOf(['rfc2136', 'cloudflare', 'route53']).default('rfc2136'), {
    is: '[DNS provider](../dns-providers.md). `rfc2136` sends dynamic updates to your own DNS server',
    reload: true,
  }),
  records: key(
    a
      .list(`list of 1 to ${RECORDS_MAX} domain names`, a.recordName, '[www.example.org]')
      .min(1, { error: 'use at least one name, such as [www.example.org]' })
      .max(RECORDS_MAX, { error: `use at most ${RECORDS_MAX} names, and define the rest as CNAMEs` }),
    {
      is: 'names in one zone whose A and AAAA records are set to the working service addresses. May include wildcards',
      reload: true,
    },
  ),
  credentials: key(a.oneOf(['key-file', 'instance-role']).optional(), {
    secret: 'by mistake',
    otherwise: 'the key file',
    is: '`route53`: `instance-role` uses the [IAM role of the instance](../dns-providers.md#route-53) instead of `keyFile`',
    reload: true,
  }),
  keyFile: key(a.path.default('/etc/dpr/names.key'), {
    secret: 'by mistake',
    is: 'file with the TSIG key, Cloudflare API token or AWS credentials. Must have mode 0600',
    reload: true,
  }),
  ttlSeconds: key(a.integer(1, TTL_SECONDS_MAX).default(30), {
    is: 'TTL of the records in seconds, at least 60 at Cloudflare. Resolvers may send clients to a failed node for this long',
    reload: true,
  }),
  server: key(a.nameServer.optional(), {
    otherwise: 'required for `rfc2136`',
    is: '`rfc2136`: primary DNS server of the zone. The port defaults to 53',
    reload: true,
  }),
  zone: key(a.domainName.optional(), {
    otherwise: 'required for `rfc2136`; otherwise the closest zone that contains the records',
    is: 'DNS zone to update',
    reload: true,
  }),
  zoneId: key(a.zoneId.optional(), {
    otherwise: 'looked up by name',
    is: '`cloudflare`, `route53`: id of the zone, if its name is ambiguous or the credentials may not list zones',
    reload: true,
  }),
  endpoint: key(a.apiUrl.optional(), {
    secret: 'query',
    otherwise: "the provider's API",
    is: '`cloudflare`, `route53`: base URL of the API, such as a proxy',
    reload: true,
  }),
})
