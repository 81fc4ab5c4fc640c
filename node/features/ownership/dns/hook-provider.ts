/** The operator's `hooks.names` program as a provider. It replaces the whole address list and cannot read records. */
import { withoutArguments } from '../../../base/secrets.ts'
import type { RunProgram } from '../../../host/host.ts'
import type { DnsProvider } from '../../../host/dns/provider.ts'

/** The hook may need several API calls. */
const HOOK_TIMEOUT_MS = 30_000

export function hookProvider(runProgram: RunProgram, path: string, nodeName: () => string): DnsProvider {
  return {
    ttlSeconds: 0,
    async write(changes, signal) {
      const args = changes.flatMap(({ addresses }) => addresses)
      const env = { DPR_HOOK: 'names', DPR_ADDRESSES: args.join(' '), DPR_NODE: nodeName() }
      const failure = await runProgram({ path, args, env, timeoutMs: HOOK_TIMEOUT_MS, signal })
      if (failure === undefined) return
      throw Object.assign(new Error(`the hook ${withoutArguments(path)} failed: ${failure.why}`), {
        remedy: 'run the hook by hand to see why',
      })
    },
  }
}
