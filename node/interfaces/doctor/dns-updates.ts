/** Checks DNS failover: whether it is configured, whether the credentials may change the records, and their content. */
import { join } from 'node:path'
import type { StatusJson } from '../../base/schema/control-api.ts'
import { CONTROL_SOCKET, controlGet } from '../api/control-client.ts'
import type { Config } from '../../base/config/keys.ts'
import { openProvider, type NamesSettings } from '../../host/dns/open.ts'
import { someOf } from '../../base/format.ts'
import { dnsFacts, NO_DNS_FAILOVER, NO_DNS_FAILOVER_REMEDY } from '../display/dns.ts'
import { resultsOfError, ok, warning, type CheckResult } from './check.ts'

const STATUS_MS = 2_000
const CHECK_MS = 30_000

export async function checkDnsFailover(config: Config): Promise<readonly CheckResult[]> {
  const { names, hooks, publishNodeAddress, runtimeDirectory } = config
  const asked = controlGet<StatusJson>(join(runtimeDirectory, CONTROL_SOCKET), '/v1/status', STATUS_MS)
  const { dns = [] } = (await asked.catch(() => undefined)) ?? {}
  const running = dnsFacts({ dns, addresses: [] }).map(({ subject, text, tone }) =>
    tone === 'good' ? ok(`${subject}: ${text}`) : warning(`${subject}: ${text}`, 'run dpr status --cluster to see why'),
  )
  if (names !== undefined) return [...(await checkProvider(names)), ...running]
  if (running.length > 0) return running
  if (hooks.names !== undefined) return [ok(`hooks.names is configured; this check does not run it`)]
  return publishNodeAddress === true ? [warning(NO_DNS_FAILOVER, NO_DNS_FAILOVER_REMEDY)] : []
}

/**
 * A failure is only a warning, because the daemon can start without the provider and another node may be able to reach
 * the provider.
 */
async function checkProvider(names: NamesSettings): Promise<readonly CheckResult[]> {
  try {
    const provider = await openProvider(names)
    const signal = AbortSignal.timeout(CHECK_MS)
    await provider.check(signal)
    const { sets } = await provider.read(signal)
    const updater = names.credentials === 'instance-role' ? 'the instance role' : names.keyFile
    return names.records.map((record) => {
      const addresses = sets.flatMap((set) => (set.name === record ? set.addresses : [])).toSorted()
      return ok(`${updater} may change ${record}, which holds ${someOf(addresses) || 'no address'}`)
    })
  } catch (error) {
    return resultsOfError(error, 'warning')
  }
}
