/** `dpr top`: a live terminal view of the cluster, updated every second. */
import { Command, Flags } from '@oclif/core'
import { NodeError } from '../../node/base/errors.ts'
import { jsonText } from '../output.ts'
import { socketFlags } from '../socket-flags.ts'
import { terminalWidth } from '../tables.ts'
import { printed } from '../top/screen.ts'
import { beginning, withLive } from '../top/state.ts'
import { live, watch } from '../top/top.ts'

/** Number of updates to read before printing non-interactive output. Two are needed to compute per-second rates. */
const ROUNDS = 2

export default class Top extends Command {
  static override summary = 'Show a live view of nodes, load, flows, VIPs and events.'
  static override description =
    'Polls every node once per second. Press `?` for the key bindings. With --once or --json, or without a ' +
    'terminal, prints one snapshot and exits.'
  static override examples = ['<%= config.bin %> top', '<%= config.bin %> top --once']
  static override flags = { once: Flags.boolean({ summary: 'print once and exit' }), ...socketFlags }

  override async run(): Promise<void> {
    const { once, json, socket } = (await this.parse(Top)).flags
    const isScreen = process.stdin.isTTY && process.stdout.isTTY && process.env['TERM'] !== 'dumb'
    // The interactive view runs until the user quits.
    if (isScreen && !once && !json) this.exit(await watch(socket))
    let state = beginning(terminalWidth(), Infinity)
    let rounds = 0
    for await (const update of live(socket)) {
      state = withLive(state, update)
      if (++rounds === ROUNDS) break
    }
    if (state.shown === undefined) throw new NodeError('E_CONTROL_FAILED', `${socket} returned no cluster state`)
    this.log(json ? jsonText(state.shown) : printed(state))
  }
}
