/** `dpr bench balance`: response times with DPR's default configuration, HAProxy leastconn and DNS round robin. */
import { Command, Flags } from '@oclif/core'
import { benchFlags, runBenchCommand } from './report-command.ts'
import { REPORTS } from '../../../lab/bench/benches.ts'

export default class BenchBalance extends Command {
  static override summary = REPORTS.balance
  static override description =
    'Sends the same requests to DPR as dpr init configures it, to HAProxy (if installed) and to DNS round robin, on four ' +
    'hosts in network namespaces: with even and skewed arrivals, a slow host, a small host, keep-alive connections, ' +
    'a connection pool and HTTP/2. Also simulates 4 to 1,000 hosts. Takes about six minutes. Needs root, except with --simulated.'
  static override examples = ['<%= config.bin %> bench balance', '<%= config.bin %> bench balance --quick --simulated']
  static override flags = {
    ...benchFlags('balance'),
    simulated: Flags.boolean({ summary: 'only the simulations, which need no root' }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(BenchBalance)
    const options = { simulatedOnly: flags.simulated }
    await runBenchCommand(this, { bench: 'balance', flags, options, needsRoot: !flags.simulated }, async (context) => {
      const { runBalance } = await import('../../../lab/bench/balance/run.ts')
      return runBalance(flags.simulated, context)
    })
  }
}
