/**
 * Installs and removes the table of access-rules.ts. The table outlives the daemon's cleanup, so it is not in the
 * journal. Its script stays in the runtime directory, from which docs/dpr-nftables.conf restores it after a flush.
 */
import { existsSync, readFileSync, rmSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import type { AccessPlan, AccessTable } from '../boot/access-plan.ts'
import { writeFileAtomic } from '../files/atomic-file.ts'
import { makeDirectory } from '../files/directory.ts'
import { ACCESS_TABLE, accessScript, DELETE_ACCESS_TABLE, planChain } from './access-rules.ts'

export const LISTS_HOLD =
  'the access lists stay in force without a daemon; dpr node stop --lift-access-lists lifts them'

const scriptIn = (runtimeDirectory: string): string => join(runtimeDirectory, 'access.nft')

// The imports are dynamic, because they load native code that most commands do not need.
async function run(script: string): Promise<void> {
  await (await import('../../../system/linux/command.ts')).createCommands().run('nft', ['-f', '-'], script)
}

/** False without CAP_NET_ADMIN. */
async function hasTable(plan?: AccessPlan): Promise<boolean> {
  const chain = plan ? planChain(plan) : 'arriving'
  return (await import('../../../system/linux/nft-generation.ts')).hasNftChain('inet', ACCESS_TABLE, chain)
}

/** Switches the lists of an eBPF datapath whose daemon has died. @returns false if that is impossible */
export async function setBpfListsLifted(isLifted: boolean): Promise<boolean> {
  const { setListsLifted } = await import('../../../datapath/kernel/state/lifted-lists.ts')
  return setListsLifted(isLifted)
}

export function hasAccessScript(runtimeDirectory: string): boolean {
  return existsSync(scriptIn(runtimeDirectory))
}

export async function areListsHeld(runtimeDirectory: string, plan?: AccessPlan): Promise<boolean> {
  return hasAccessScript(runtimeDirectory) && (await hasTable(plan))
}

/**
 * Installs the table again if another program has deleted it.
 * @returns false if the table is still missing, because its script could not be saved @throws HostError
 */
export async function restoreAccessTable(runtimeDirectory: string): Promise<boolean> {
  if (!hasAccessScript(runtimeDirectory) || (await hasTable())) return true
  await run(readFileSync(scriptIn(runtimeDirectory), 'utf8'))
  return hasTable()
}

export function accessTable(runtimeDirectory: string): AccessTable {
  const path = scriptIn(runtimeDirectory)
  return {
    async install(plan, isEarly) {
      const script = accessScript(plan, isEarly)
      // The file comes first, because nftables.service may be starting. A full disk must not keep out the table.
      try {
        makeDirectory(runtimeDirectory, 0o755)
        writeFileAtomic(path, script, { mode: 0o600 })
      } catch (error) {
        // An outdated script would shut out newly admitted clients.
        if (existsSync(path)) truncateSync(path)
        throw error
      } finally {
        await run(script)
      }
    },
    async remove() {
      if (existsSync(path)) rmSync(path, { force: true })
      if (!(await hasTable())) return false
      await run(DELETE_ACCESS_TABLE)
      return true
    },
    state: async (plan) => ((await hasTable(plan)) ? 'installed' : existsSync(path) ? 'lost' : 'removed'),
  }
}
