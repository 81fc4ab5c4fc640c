/** `dpr bench peers`: compares DPR with other load balancers. */
import { Command } from '@oclif/core'
import { benchFlags, runBenchCommand, datapathFlag, datapathsOf } from './report-command.ts'
import { REPORTS } from '../../../lab/bench/benches.ts'

export default class BenchPeers extends Command {
  static override summary = REPORTS.peers
  static override description =
    'Sends the same requests to the same hosts through each load balancer. Measures throughput, response time, CPU ' +
    'time, and what happens to connections when the load balancer or a server fails. Lists the programs that are ' +
    'not installed. Needs root.'
  static override examples = ['<%= config.bin %> bench peers', '<%= config.bin %> bench peers --quick --out /tmp/peers']
  static override flags = { ...benchFlags('peers'), datapath: datapathFlag }

  override async run(): Promise<void> {
    const { flags } = await this.parse(BenchPeers)
    const options = { datapaths: datapathsOf(flags.datapath) }
    await runBenchCommand(this, { bench: 'peers', flags, options, needsRoot: true }, async (context) => {
      const { runPeers } = await import('../../../lab/bench/peers/run.ts')
      return runPeers(options.datapaths, context)
    })
  }
}
