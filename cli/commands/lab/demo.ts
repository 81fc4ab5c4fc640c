/** `dpr lab demo`: watch a cluster balance itself and lose a host, in about a minute. */
import { Command, Flags } from '@oclif/core'
import type { LabSpec } from '../../../lab/spec.ts'
import { endSignal } from './end-signal.ts'

const DATAPATHS = ['auto', 'bpf', 'tun'] as const satisfies readonly LabSpec['datapath'][]

export default class LabDemo extends Command {
  static override summary = 'Watch a cluster balance itself and lose a host, in about a minute.'
  static override description =
    'Starts four hosts on two segments in network namespaces, and compares the response times with one slow host, without ' +
    'and with DPR. Then it sends HTTP requests to one published address, shows who ' +
    'serves them, cuts one host off and shows that the site goes on. Removes everything at the end. The exit code is 0 if ' +
    'everything it claims was true, else 1. Needs root.'
  static override examples = [
    '<%= config.bin %> lab demo',
    '<%= config.bin %> lab demo --provider',
    '<%= config.bin %> lab demo --anycast',
  ]
  static override flags = {
    name: Flags.string({ summary: 'name of the lab', default: 'demo' }),
    datapath: Flags.option({ options: DATAPATHS })({ summary: 'engine of the daemons' }),
    provider: Flags.boolean({
      summary: 'the same on rented servers: each has one address, which cannot move',
      exclusive: ['anycast'],
    }),
    anycast: Flags.boolean({
      summary: 'instead: a router spreads one address over all hosts, which come and go (needs BIRD 2)',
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
      ? (await (await import('../../../lab/anycast-demo.ts')).runAnycastDemo(options)).claims
      : await (
          await import('../../../lab/demo.ts')
        ).runDemo({
          ...options,
          isRented: flags.provider,
          redraw: process.stdout.isTTY,
          columns: () => process.stdout.columns,
        })
    const failed = claims.filter(({ held }) => !held)
    if (failed.length > 0) this.exit(1)
  }
}
