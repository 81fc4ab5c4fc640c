/** Checks that the DNS server in `names` accepts dynamic updates, by sending an update that changes nothing. */
import type { Config } from '../config/keys.ts'
import { checkZone } from '../dns/dns-server.ts'
import { accessOf } from '../dns/dns-updates.ts'
import { resultsOfError, ok, type CheckResult } from './check.ts'

/**
 * Tests a DNS update. A failure is only a warning, because the daemon can start without the DNS server and another node
 * may be able to reach the server.
 */
export async function checkDnsUpdates(names: NonNullable<Config['names']>): Promise<readonly CheckResult[]> {
  try {
    const access = accessOf(names)
    await checkZone(access)
    return [ok(`${names.server} accepts TSIG key ${access.key.name} for zone ${names.zone}`)]
  } catch (error) {
    return resultsOfError(error, 'warning')
  }
}
