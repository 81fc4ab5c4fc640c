/** `dpr bench paper`: reproduces the experiments of the original DPR paper. */
import { Command } from '@oclif/core'
import { benchFlags, runBenchCommand, datapathFlag, datapathsOf } from './report-command.ts'
import { REPORTS } from '../../../lab/bench/benches.ts'

export default class BenchPaper extends Command {
  static override summary = REPORTS.paper
  static override description =
    'Reproduces section 4 of "Distributed Packet Rewriting" (Bestavros, Crovella, Liu, Martin, 1998): throughput and ' +
    'response time of two hosts with and without DPR, and scaling from two to five hosts. Runs clusters of ' +
    "fixed-capacity servers in network namespaces, and writes a report that compares the results with the paper's. " +
    'Takes up to three hours, or up to five minutes with --quick. Needs root and an otherwise idle machine.'
  static override examples = ['<%= config.bin %> bench paper', '<%= config.bin %> bench paper --quick --datapath tun']
  static override flags = { ...benchFlags('paper'), datapath: datapathFlag }

  override async run(): Promise<void> {
    const { flags } = await this.parse(BenchPaper)
    const options = { datapaths: datapathsOf(flags.datapath) }
    await runBenchCommand(this, { bench: 'paper', flags, options, needsRoot: true }, async (context) => {
      const { runPaper } = await import('../../../lab/bench/paper/run.ts')
      return runPaper(options.datapaths, context)
    })
  }
}
