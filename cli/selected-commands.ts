/**
 * Loads only the commands that this command line needs, and exports them as the map from id to class that oclif's
 * `explicit` discovery strategy reads. The commands are loaded while oclif imports this module, because oclif expects
 * classes, not promises.
 */
import type { Command } from '@oclif/core'
import { COMMANDS } from './commands.ts'
import { neededIds, resolveRequest } from './request.ts'

async function load(ids: readonly string[]): Promise<Record<string, Command.Class>> {
  const modules = await Promise.all(ids.map(async (id) => [id, (await COMMANDS[id]!()).default] as const))
  return Object.fromEntries(modules)
}

export const SELECTED_COMMANDS = await load(neededIds(resolveRequest(Object.keys(COMMANDS), process.argv.slice(2))))
