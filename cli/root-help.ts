/** The output of `dpr --help`: all commands grouped by task, starting with the first steps. */
import { Help, type Config } from '@oclif/core'
import { TOPICS } from './commands.ts'

/** Command ids and topic names under each heading, in display order. */
const GROUPS: readonly (readonly [heading: string, ids: readonly string[]])[] = [
  ['GETTING STARTED', ['init', 'doctor', 'node:start', 'token', 'join', 'status', 'peers']],
  ['MONITORING AND TROUBLESHOOTING', ['services', 'top', 'console', 'events', 'flows', 'trace']],
  [
    'CONFIGURATION',
    ['config:show', 'config:apply', 'config:rollback', 'config:reset', 'config:check', 'config:keygen', 'node:reload'],
  ],
  [
    'MAINTENANCE',
    [
      'node:drain',
      'node:undrain',
      'node:deploy',
      'health:accept',
      'node:weight',
      'node:stop',
      'node:remove',
      'node:retire-vip',
      'node:open',
      'node:boot',
      'node:rotate-key',
      'config:rotate-cluster-key',
      'token:list',
      'token:revoke',
      'peers:forget',
      'policy:show',
      'policy:set',
      'policy:reset',
    ],
  ],
  ['ACCESS CONTROL', ['ban', 'unban', 'bans']],
  ['TESTING AND BENCHMARKS', ['lab', 'simulate', 'bench']],
]

const NAME_WIDTH = Math.max(...GROUPS.flatMap(([, ids]) => ids.map((id) => id.length)))

class RootHelp extends Help {
  override showRootHelp(): Promise<void> {
    const groups = GROUPS.map(([heading, ids]) => {
      const rows = ids.map((id) => [id.replaceAll(':', ' ').padEnd(NAME_WIDTH), this.#summaryOf(id)])
      return this.section(heading, this.renderList(rows, { indentation: 2, spacer: '\n', stripAnsi: false }))
    })
    this.log([this.formatRoot(), ...groups, 'Run "dpr COMMAND --help" for details.'].join('\n\n'))
    return Promise.resolve()
  }

  #summaryOf(id: string): string | undefined {
    return this.config.findCommand(id)?.summary ?? TOPICS[id as keyof typeof TOPICS].description
  }
}

export function showRootHelp(config: Config): Promise<void> {
  return new RootHelp(config).showRootHelp()
}
