/** `dpr lab up`: a whole cluster in network namespaces, until `dpr lab down`. */
import { Command, Flags } from '@oclif/core'
import type { LabSpec } from '../../../lab/spec.ts'
import { calledAs } from '../../called-as.ts'
import { endSignal } from './end-signal.ts'
import { renderLab } from './render-lab.ts'
import { nameFlag } from './name-flag.ts'

const POLICIES = ['above-average', 'ring', 'hash', 'router', 'local'] as const satisfies readonly LabSpec['policy'][]
const DATAPATHS = ['auto', 'bpf', 'tun'] as const satisfies readonly LabSpec['datapath'][]
const ADDRESSING = ['auto', 'mac', 'ipip', 'nat'] as const satisfies readonly LabSpec['addressing'][]
const FAMILIES = ['4', '6', 'both'] as const satisfies readonly LabSpec['family'][]
const NETWORKS = ['own', 'provider'] as const satisfies readonly LabSpec['network'][]
const ARRIVALS = ['arp', 'anycast'] as const satisfies readonly LabSpec['arrivals'][]
const ENCRYPTION = ['none', 'cross-segment', 'all'] as const satisfies readonly LabSpec['encryption'][]

export default class LabUp extends Command {
  static override summary = 'Start a whole cluster in network namespaces on this machine.'
  static override description =
    'The lab has hosts on one or more L2 segments, a router between them and a client in its own subnet; every host runs ' +
    'a daemon and a web server. Returns when all hosts see each other and every published address answers the client. ' +
    "Leaves the machine's own network alone. The lab stays up until `dpr lab down`. Needs root."
  static override examples = [
    '<%= config.bin %> lab up',
    '<%= config.bin %> lab up --name big --segments 2 --hosts-per-segment 5 --json',
    `<%= config.bin %> lab up --server 'exec python3 -m http.server $DPR_PORT'`,
  ]
  static override flags = {
    name: nameFlag,
    segments: Flags.integer({ summary: 'L2 segments', default: 2 }),
    'hosts-per-segment': Flags.integer({ summary: 'hosts on each segment', default: 2 }),
    policy: Flags.option({ options: POLICIES })({ summary: 'policy of the cluster' }),
    'load-source': Flags.option({ options: ['flows', 'requests'] as const })({
      summary: 'what the daemons balance; default: flows. dpr init writes requests',
    }),
    'full-at': Flags.integer({ summary: 'flows at which a host is full' }),
    datapath: Flags.option({ options: DATAPATHS })({ summary: 'engine of the daemons' }),
    addressing: Flags.option({ options: ADDRESSING })({ summary: 'how packets reach other hosts' }),
    encryption: Flags.option({ options: ENCRYPTION })({ summary: 'what passes through WireGuard between hosts' }),
    family: Flags.option({ options: FAMILIES })({
      summary:
        'IP versions of the published addresses; default: both, but 4 with --server, addressing nat or a kernel without IPv6',
    }),
    network: Flags.option({ options: NETWORKS })({
      summary: 'own: addresses can move between hosts; provider: each host has one address, which cannot move',
    }),
    arrivals: Flags.option({ options: ARRIVALS })({
      summary:
        'arp: one host announces each address; anycast: a router also spreads an address over all hosts (needs BIRD 2)',
    }),
    mtu: Flags.integer({ summary: 'MTU of every link, bytes' }),
    'link-mbit': Flags.integer({ summary: "rate of every host's link, Mbit/s" }),
    server: Flags.string({
      summary: 'shell command that serves on each host instead of the built-in web server',
      description:
        'Runs in the host with DPR_HOST, DPR_ADDRESS, DPR_PUBLISHED, DPR_PORT and DPR_DIR (a directory of its own) set.',
      helpValue: 'CMD',
    }),
    json: Flags.boolean({ summary: 'describe the lab as JSON on stdout' }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(LabUp)
    const { labUp } = await import('../../../lab/up.ts')
    const { hasIpv6 } = await import('../../../lab/spec.ts')
    const isForBoth = flags.addressing !== 'nat' && flags.server === undefined
    const lab = await labUp({
      name: flags.name,
      segments: flags.segments,
      hostsPerSegment: flags['hosts-per-segment'],
      policy: flags.policy,
      loadSource: flags['load-source'],
      fullAt: flags['full-at'],
      datapath: flags.datapath,
      addressing: flags.addressing,
      encryption: flags.encryption,
      // Many a server listens for IPv4 alone, and the lab waits until all addresses answer.
      family: flags.family ?? (hasIpv6() && isForBoth ? 'both' : '4'),
      network: flags.network,
      arrivals: flags.arrivals,
      mtu: flags.mtu,
      linkMbit: flags['link-mbit'],
      server: flags.server,
      signal: endSignal(),
      progress: (line) => this.logToStderr(line),
    })
    this.log(flags.json ? JSON.stringify(lab) : renderLab(lab.toJSON(), calledAs(process.env)))
  }
}
