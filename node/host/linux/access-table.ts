/**
 * Installs and removes the table of access-rules.ts. The table outlives the daemon's cleanup, so it is not in the
 * journal. Its script stays in the runtime directory, from which docs/dpr-nftables.conf restores it after a flush.
 */
import { readFileSync } from 'node:fs'
import { truncate } from 'node:fs/promises'
import { join } from 'node:path'
import { removeFile } from '../../../system/files/atomic-file.ts'
import { exists, withoutBlocking } from '../../../system/files/reads.ts'
import type { AccessPlan, AccessTable } from '../boot/access-plan.ts'
import { replaceFileAtomic } from '../files/atomic-file.ts'
import { Saver } from '../files/saver.ts'
import { ACCESS_TABLE, accessScript, DELETE_ACCESS_TABLE, planChain } from './access-rules.ts'

export const LISTS_HOLD =
  'the access lists stay in force without a daemon; dpr node stop --lift-access-lists lifts them'

const scriptIn = (runtimeDirectory: string): string => join(runtimeDirectory, 'access.nft')

let native: ReturnType<typeof importNative> | undefined

/** Loads native code, which most commands do not need. The daemon does so during its start. */
export const loadNftTools = () => (native ??= importNative())

async function importNative() {
  const { createCommands } = await import('../../../system/linux/command.ts')
  const { hasNftChain, nftFingerprint } = await import('../../../system/linux/nft-generation.ts')
  return { createCommands, hasNftChain, nftFingerprint }
}

async function run(script: string): Promise<void> {
  await (await loadNftTools()).createCommands().run('nft', ['-f', '-'], script)
}

/** False without CAP_NET_ADMIN. */
async function hasTable(plan?: AccessPlan): Promise<boolean> {
  const chain = plan ? planChain(plan) : 'arriving'
  const { hasNftChain, nftFingerprint } = await loadNftTools()
  // `nft flush table` leaves the chains.
  return hasNftChain('inet', ACCESS_TABLE, chain) && (!plan || nftFingerprint(`inet ${ACCESS_TABLE}`) !== undefined)
}

/** Switches the lists of an eBPF datapath whose daemon has died. @returns false if that is impossible */
export async function setBpfListsLifted(isLifted: boolean): Promise<boolean> {
  const { setListsLifted } = await import('../../../datapath/kernel/state/lifted-lists.ts')
  return setListsLifted(isLifted)
}

export function hasAccessScript(runtimeDirectory: string): boolean {
  return exists(scriptIn(runtimeDirectory))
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
  let script: string | undefined
  const write = async (): Promise<void> => {
    if (script === undefined) return removeFile(path)
    await replaceFileAtomic(path, script, 0o600, { directoryMode: 0o755 }).catch(async (error: unknown) => {
      // An outdated script would shut out newly admitted clients.
      await truncate(path).catch(() => undefined)
      throw error
    })
  }
  const saver = new Saver({ write, about: 'access-script', harm: 'the script of the access lists is not saved' })
  const save = (text: string | undefined): Promise<boolean> => {
    script = text
    void saver.save()
    return saver.settle()
  }
  return {
    async install(plan, isEarly) {
      const text = accessScript(plan, isEarly)
      // The file comes first, because nftables.service may be starting. A full or stuck disk must not keep out the table.
      await save(text).finally(() => run(text))
    },
    async remove() {
      await save(undefined)
      if (!(await hasTable())) return false
      await run(DELETE_ACCESS_TABLE)
      return true
    },
    state: async (plan) =>
      (await hasTable(plan)) ? 'installed' : (await withoutBlocking(() => exists(path))) ? 'lost' : 'removed',
  }
}
