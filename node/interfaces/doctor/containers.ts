/** Checks that the container engine can be read, and that each service's `containers` selects a running container. */
import { CONDITIONS } from '../../base/conditions/table.ts'
import { containerLabels } from '../../base/config/container-keys.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import { containerTexts, unavailableText, unmatchedTexts } from '../../features/health/containers/container-texts.ts'
import { EngineFollower } from '../../features/health/containers/engine-follower.ts'
import { EngineClient } from '../../host/containers/client.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { ok, warning, type CheckResult } from './check.ts'

export async function checkContainers(config: ConfigFile): Promise<CheckResult[]> {
  const services = localServices(config, serviceTableOf(config)).filter(({ containers }) => containers !== undefined)
  if (services.length === 0) return []
  const engine = new EngineClient({ socket: config.docker?.socket })
  const follower = new EngineFollower(Promise.resolve(engine), Date.now, () => undefined)
  follower.table.selectors = services.map(({ containers }) => containerLabels(containers))
  await follower.sync()
  engine.close()
  if (follower.error !== undefined)
    return [warning(unavailableText(follower.error), CONDITIONS['docker-unavailable'].remedy.replaceAll('`', ''))]
  return services.map(({ name, containers }) => {
    const selector = containerLabels(containers)
    const best = follower.table.best(selector, Date.now())
    const { why, remedy } = best ? containerTexts(best) : unmatchedTexts(selector, follower.suggestions)
    return best?.phase === 'ready' ? ok(`${name}: ${why}`) : warning(`${name}: ${why}`, remedy)
  })
}
