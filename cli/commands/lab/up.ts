/** `dpr lab up`: starts a test cluster in network namespaces, which runs until `dpr lab down`. */
import { Command, Flags } from '@oclif/core'
import type { LabSpec } from '../../../lab/spec.ts'
import { POLICY_NAMES } from '../../../node/base/config/keys.ts'
import { calledAs } from '../../called-as.ts'
import { endSignal } from './end-signal.ts'
import { renderLab } from './render-lab.ts'
import { nameFlag } from './name-flag.ts'

const DATAPATHS = ['auto', 'bpf', 'tun'] as const satisfies readonly LabSpec['datapath'][]
const ADDRESSING = ['auto', 'mac', 'ipip', 'nat'] as const satisfies readonly LabSpec['addressing'][]
const FAMILIES = ['4', '6', 'both'] as const satisfies readonly LabSpec['family'][]
const NETWORKS = ['own', 'provider'] as const satisfies readonly LabSpec['network'][]
const ARRIVALS = ['arp', 'anycast'] as const satisfies readonly LabSpec['arrivals'][]
const ENCRYPTION = ['none', 'cross-segment', 'all'] as const satisfies readonly LabSpec['encryption'][]

export default class LabUp extends Command {
  static override summary = 'Start a test cluster in network namespaces on this machine.'
  static override description =
    'The lab has hosts on one or more L2 segments, a router between them, and a client on a separate subnet. Every ' +
    'host runs a daemon and a web server. The command returns when all nodes see each other and the client can ' +
    "reach every VIP. The machine's own network is not changed. The lab runs until `dpr lab down`. Needs root."
  static override examples = [
    '<%= config.bin %> lab up',
    '<%= config.bin %> lab up --name big --segments 2 --hosts-per-segment 5 --json',
    `<%= config.bin %> lab up --server 'exec python3 -m http.server $DPR_PORT'`,
  ]
  static override flags = {
    name: nameFlag,
    segments: Flags.integer({ summary: 'L2 segments', default: 2 }),
    'hosts-per-segment': Flags.integer({ summary: 'hosts on each segment', default: 2 }),
    policy: Flags.option({ options: POLICY_NAMES })({ summary: 'balancing policy' }),
    'load-source': Flags.option({ options: ['flows', 'requests'] as const })({
      summary: 'load metric to balance; default: requests, or flows with --full-at',
    }),
    'full-at': Flags.integer({ summary: "number of flows at which a node's load is 1.0" }),
    datapath: Flags.option({ options: DATAPATHS })({ summary: 'datapath to use' }),
    addressing: Flags.option({ options: ADDRESSING })({ summary: 'forwarding mode between nodes' }),
    encryption: Flags.option({ options: ENCRYPTION })({
      summary: 'which traffic between nodes is encrypted with WireGuard',
    }),
    family: Flags.option({ options: FAMILIES })({
      summary: 'IP versions of the VIPs; default: both, or 4 with --server, --addressing nat or a kernel without IPv6',
    }),
    network: Flags.option({ options: NETWORKS })({
      summary: 'own: floating VIPs that can move between hosts; provider: one fixed node IP per host',
    }),
    arrivals: Flags.option({ options: ARRIVALS })({
      summary: 'arp: each VIP has one owner; anycast: a router also spreads one VIP over all hosts (needs BIRD 2)',
    }),
    mtu: Flags.integer({ summary: 'MTU of every link, bytes' }),
    'link-mbit': Flags.integer({ summary: "rate of every host's link, Mbit/s" }),
    server: Flags.string({
      summary: 'shell command that replaces the built-in web server on each host',
      description:
        'Runs on each host with DPR_HOST, DPR_ADDRESS, DPR_PUBLISHED, DPR_PORT and DPR_DIR (a per-host directory) set.',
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
      // Default to IPv4 only with `--server`. Custom servers often do not listen on IPv6, and the lab would wait in
      // vain for the IPv6 VIPs to respond.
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
