/** `dpr lab demo`: a one-minute demonstration of load balancing and failover. */
import { Command, Flags } from '@oclif/core'
import type { LabSpec } from '../../../lab/spec.ts'
import { calledAs } from '../../called-as.ts'
import { endSignal } from './end-signal.ts'

const DATAPATHS = ['auto', 'bpf', 'tun'] as const satisfies readonly LabSpec['datapath'][]

export default class LabDemo extends Command {
  static override summary = 'Demonstrate load balancing and failover in under a minute.'
  static override description =
    'Starts four hosts on two L2 segments in network namespaces, and compares response times with and without DPR ' +
    'while one host is slow. Then it sends HTTP requests to one VIP, shows which nodes serve them, disconnects one ' +
    'host and shows that the site stays up. Cleans up at the end. Exits with 0 if all checks passed, otherwise ' +
    'with 1. Without root, its capabilities or the required programs, the same daemons run in a simulator.'
  static override examples = [
    '<%= config.bin %> lab demo',
    '<%= config.bin %> lab demo --simulated',
    '<%= config.bin %> lab demo --provider',
    '<%= config.bin %> lab demo --anycast',
  ]
  static override flags = {
    name: Flags.string({ summary: 'name of the lab', default: 'demo' }),
    datapath: Flags.option({ options: DATAPATHS })({ summary: 'datapath to use' }),
    simulated: Flags.boolean({ summary: 'use the simulator even if a real cluster could run', exclusive: ['anycast'] }),
    provider: Flags.boolean({
      summary: 'demonstrate node-IP mode, as on rented servers with one fixed address each',
      exclusive: ['anycast'],
    }),
    anycast: Flags.boolean({
      summary:
        'demonstrate anycast mode: a router spreads one VIP over nodes that join and leave (needs root and BIRD 2)',
    }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(LabDemo)
    const options = {
      name: flags.name,
      datapath: flags.datapath,
      write: (text: string) => void process.stdout.write(text),
      signal: endSignal(),
    }
    const claims = flags.anycast
      ? (await (await import('../../../lab/demo/anycast.ts')).runAnycastDemo(options)).claims
      : await (
          await import('../../../lab/demo/demo.ts')
        ).runDemo({
          ...options,
          isRented: flags.provider,
          isSimulated: flags.simulated,
          program: calledAs(process.env),
          columns: process.stdout.isTTY ? () => process.stdout.columns : undefined,
        })
    const failed = claims.filter(({ held }) => !held)
    if (failed.length > 0) this.exit(1)
  }
}
