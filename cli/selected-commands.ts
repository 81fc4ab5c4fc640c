/**
 * Loads only the commands that this command line needs, as the id-to-class map of oclif's `explicit` discovery
 * strategy. oclif imports this module by path and expects classes, not promises, so the selection happens at import
 * time.
 */
import type { Command } from '@oclif/core'
import { COMMANDS } from './commands.ts'
import { neededIds, resolveRequest } from './request.ts'

async function load(ids: readonly string[]): Promise<Record<string, Command.Class>> {
  const modules = await Promise.all(ids.map(async (id) => [id, (await COMMANDS[id]!()).default] as const))
  return Object.fromEntries(modules)
}

export const SELECTED_COMMANDS = await load(neededIds(resolveRequest(Object.keys(COMMANDS), process.argv.slice(2))))
