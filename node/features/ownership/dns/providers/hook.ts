/** The operator's `hooks.names` program as a provider. It replaces the whole address list and cannot read records. */
import { runHookProgram } from '../../../../host/hook-program.ts'
import type { DnsProvider } from '../provider.ts'

/** The hook may need several API calls. */
const HOOK_TIMEOUT_MS = 30_000

export function hookProvider(path: string, nodeName: () => string): DnsProvider {
  return {
    ttlSeconds: 0,
    async write(changes, signal) {
      const args = changes.flatMap(({ addresses }) => addresses)
      const env = { DPR_HOOK: 'names', DPR_ADDRESSES: args.join(' '), DPR_NODE: nodeName() }
      const failure = await runHookProgram({ path, args, env, timeoutMs: HOOK_TIMEOUT_MS, signal })
      if (failure === undefined) return
      throw Object.assign(new Error(`the hook ${path} failed: ${failure}`), {
        remedy: 'run the hook by hand to see why',
      })
    },
  }
}
