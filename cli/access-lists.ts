/** The flags and messages of the commands that leave a host without a daemon. Its access lists hold by default. */
import { Flags } from '@oclif/core'
import { accessTable, hasAccessScript, LISTS_HOLD } from '../node/host/linux/access-table.ts'

export const liftListsFlag = {
  'lift-access-lists': Flags.boolean({ summary: 'also lift the access lists, until the next start or boot' }),
}

export const listsFlags = {
  ...liftListsFlag,
  'keep-access-lists': Flags.boolean({
    summary: 'leave the access lists in force (the default)',
    exclusive: ['lift-access-lists'],
  }),
}

export const LISTS_TEXTS = {
  kept: LISTS_HOLD,
  lifted: 'the access lists are lifted: all clients can reach the servers on this host',
  missing: 'the access lists are missing from nftables; dpr node boot installs them again',
}

export type ListsState = keyof typeof LISTS_TEXTS

/** @returns undefined on a host without access lists */
export async function observeLists(runtimeDirectory: string): Promise<ListsState | undefined> {
  const states = { installed: 'kept', lost: 'missing', removed: undefined } as const
  return states[await accessTable(runtimeDirectory).state()]
}

/** @returns undefined on a host without access lists */
export async function liftLists(runtimeDirectory: string): Promise<'lifted' | undefined> {
  const hadScript = hasAccessScript(runtimeDirectory)
  return (await accessTable(runtimeDirectory).remove()) || hadScript ? 'lifted' : undefined
}
