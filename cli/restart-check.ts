/** `dpr config check --pid`: finds out whether this version would start in place of a running daemon of any version. */
import { readFileSync } from 'node:fs'
import { Parser } from '@oclif/core'
import { configFileOf, loadConfig } from '../node/base/config/config.ts'
import { NodeError, errnoOf, exitCodeOf, problemsOf } from '../node/base/errors.ts'
import type { FileVerdict } from '../node/interfaces/doctor/config-file.ts'
import NodeStart from './commands/node/start.ts'
import { overrideValues } from './override-flags.ts'

/** @throws NodeError E_USAGE if the process is no daemon; HostError E_OLD_RELEASE */
export async function checkRestart(pid: number): Promise<FileVerdict> {
  const { words, env } = enterProcess(pid)
  const { flags } = await Parser.parse(words, { flags: NodeStart.flags })
  const file = flags.config ?? configFileOf(env)
  const { checkStart } = await import('../node/daemon/start/start-check.ts')
  try {
    await checkStart(loadConfig({ file, env, flags: overrideValues('start', flags) }))
    return { file, valid: true, problems: [], notes: [] }
  } catch (error) {
    // A failure of the check itself must not block an upgrade.
    if (exitCodeOf(error) === 1) throw error
    // No change to the file would help.
    if (errnoOf(error) === 'E_OLD_RELEASE') throw error
    return { file, valid: false, problems: problemsOf(error), notes: [] }
  }
}

/** Changes to the daemon's working directory. @returns its environment, and its arguments after `node start` */
function enterProcess(pid: number) {
  const listOf = (name: string): string[] => readFileSync(`/proc/${pid}/${name}`, 'utf8').split('\0').slice(0, -1)
  try {
    const words = listOf('cmdline')
    const at = words.findIndex((word, i) => word === 'node:start' || (word === 'start' && words[i - 1] === 'node'))
    if (at < 0) throw new Error()
    process.chdir(`/proc/${pid}/cwd`)
    const env: Record<string, string> = Object.fromEntries(listOf('environ').map((entry) => entry.split(/=(.*)/su)))
    return { words: words.slice(at + 1), env }
  } catch (error) {
    throw new NodeError('E_USAGE', `cannot inspect process ${pid} (${errnoOf(error) ?? 'not a DPR daemon'})`, {
      remedy: 'run this as root, with the pid from dpr status --json',
    })
  }
}
