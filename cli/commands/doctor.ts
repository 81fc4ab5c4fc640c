/** `dpr doctor`: checks the host for missing requirements and conflicts, or the paths between nodes, and suggests fixes. */
import { Command, Flags } from '@oclif/core'
import { CONTROL_SOCKET_DEFAULT, controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { PATH_TEST_MS_MAX, type ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { NodeError } from '../../node/base/errors.ts'
import type { Paint } from '../../node/base/format.ts'
import { jsonText, paint, responseText } from '../output.ts'
import type { Finding } from '../../node/interfaces/doctor/check.ts'
import { requestProbes } from '../probe-request.ts'

export default class Doctor extends Command {
  static override summary = 'Check this host for missing requirements and conflicts, and suggest fixes.'
  static override description =
    'Needs no daemon and changes nothing on the host. Checks the requirements of the configuration, or the basic ' +
    "requirements if there is no configuration. Run it with the daemon's privileges. Exits with 47 if the daemon " +
    'would not start or work on this host. With --cluster, the running daemons test the paths between the nodes ' +
    "and the clients' path instead, and 47 means that redirected packets would be lost or clients get no answers."
  static override examples = [
    '<%= config.bin %> doctor',
    '<%= config.bin %> doctor --config ./h1.yaml --json',
    '<%= config.bin %> doctor --cluster',
  ]
  static override flags = {
    config: Flags.string({ summary: 'configuration file [env: DPR_CONFIG]', helpValue: 'PATH' }),
    json: Flags.boolean({ summary: 'print the findings as JSON' }),
    cluster: Flags.boolean({
      summary: 'test the paths of nodes and clients instead of this host',
      exclusive: ['config'],
    }),
    // Without `env` and `default`, which would make oclif require --cluster for every call.
    socket: Flags.string({
      summary: 'control socket of the daemon [env: DPR_SOCKET]',
      helpValue: 'PATH',
      dependsOn: ['cluster'],
    }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Doctor)
    if (flags.cluster) return this.#testPaths(flags.socket, flags.json)
    const { examineHost } = await import('../../node/interfaces/doctor/doctor.ts')
    const findings = await examineHost(flags.config, process.env)
    this.log(flags.json ? jsonText(findings) : renderFindings(findings, paint))
    failIfUnfit(findings)
  }

  async #testPaths(socket: string | undefined, json: boolean): Promise<void> {
    const path = socket ?? (process.env['DPR_SOCKET'] || CONTROL_SOCKET_DEFAULT)
    const findings = await controlPost<Finding[]>(path, '/v1/cluster/doctor', {}, PATH_TEST_MS_MAX)
    findings.push(...(await testClientPath(path)))
    this.log(responseText(findings, json, (escaped) => renderFindings(escaped, paint)))
    failIfUnfit(findings)
  }
}

async function testClientPath(socket: string): Promise<Finding[]> {
  const { clientFindings, unverifiedFinding } = await import('../../node/interfaces/doctor/client-findings.ts')
  const probed = await requestProbes(socket)
  if (typeof probed === 'string') return [unverifiedFinding(probed)]
  return clientFindings(probed, await controlGet<ClusterJson>(socket, '/v1/cluster/status', PATH_TEST_MS_MAX))
}

/** @throws NodeError E_HOST_UNFIT if a finding is a problem */
export function failIfUnfit(findings: readonly Finding[], remedy?: string): void {
  const problems = findings.filter(({ status }) => status === 'problem')
  if (problems.length === 0) return
  const names = [...new Set(problems.map(({ check }) => labelOf(check)))].join(', ')
  throw new NodeError('E_HOST_UNFIT', `these checks failed: ${names}`, { remedy })
}

const TONES = { ok: 'good', warning: 'warning', problem: 'bad' } as const
const UNVERIFIED = 'unverified'
const GAP = '  '
/**
 * Labels for the text output, keyed by the check's name in `--json`. A check that is not listed is shown under its JSON
 * name.
 */
const LABELS: Readonly<Record<string, string>> = {
  Node: 'Node.js',
  rights: 'privileges',
  'all else': 'other checks',
  'bpf engine': 'eBPF datapath',
  filters: 'tc filters',
  'reverse paths': 'rp_filter',
  'own address': 'node IP',
  names: 'DNS failover',
}
const labelOf = (check: string): string => LABELS[check] ?? check

export function renderFindings(findings: readonly Finding[], paint: Paint): string {
  const statusWidth = Math.max(...findings.map(({ status, unverified }) => (unverified ? UNVERIFIED : status).length))
  const checkWidth = Math.max(...findings.map(({ check }) => labelOf(check).length))
  const indent = ' '.repeat(statusWidth + checkWidth + 2 * GAP.length)
  return findings
    .flatMap(({ status, unverified, check, found, remedy, details = [] }) => [
      [
        unverified ? UNVERIFIED : paint(TONES[status], status.padEnd(statusWidth)),
        labelOf(check).padEnd(checkWidth),
        found,
      ].join(GAP),
      ...details.map((line) => `${indent}| ${line}`.trimEnd()),
      ...(remedy === undefined ? [] : [`${indent}fix: ${remedy}`]),
    ])
    .join('\n')
}
