/** `dpr doctor`: checks the host for missing requirements and conflicts, and suggests fixes. */
import { Command, Flags } from '@oclif/core'
import { NodeError } from '../../node/errors.ts'
import type { Paint } from '../../node/format.ts'
import { jsonText, paint } from '../output.ts'
import type { Finding } from '../../node/doctor/check.ts'

export default class Doctor extends Command {
  static override summary = 'Check this host for missing requirements and conflicts, and suggest fixes.'
  static override description =
    'Needs no daemon and changes nothing on the host. Checks the requirements of the configuration, or the basic ' +
    "requirements if there is no configuration. Run it with the daemon's privileges. Exits with 47 if the daemon " +
    'would not start or work on this host.'
  static override examples = ['<%= config.bin %> doctor', '<%= config.bin %> doctor --config ./h1.yaml --json']
  static override flags = {
    config: Flags.string({ summary: 'configuration file [env: DPR_CONFIG]', helpValue: 'PATH' }),
    json: Flags.boolean({ summary: 'print the findings as JSON' }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Doctor)
    const { examineHost } = await import('../../node/doctor/doctor.ts')
    const findings = await examineHost(flags.config, process.env)
    this.log(flags.json ? jsonText(findings) : renderFindings(findings, paint))
    failIfUnfit(findings)
  }
}

/** @throws NodeError E_HOST_UNFIT if a finding is a problem */
export function failIfUnfit(findings: readonly Finding[], remedy?: string): void {
  const problems = findings.filter(({ status }) => status === 'problem')
  if (problems.length === 0) return
  const names = [...new Set(problems.map(({ check }) => labelOf(check)))].join(', ')
  throw new NodeError('E_HOST_UNFIT', `these checks failed: ${names}`, { remedy })
}

const TONES = { ok: 'good', warning: 'warning', problem: 'bad' } as const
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
  const statusWidth = Math.max(...findings.map(({ status }) => status.length))
  const checkWidth = Math.max(...findings.map(({ check }) => labelOf(check).length))
  const indent = ' '.repeat(statusWidth + checkWidth + 2 * GAP.length)
  return findings
    .flatMap(({ status, check, found, remedy, details = [] }) => [
      [paint(TONES[status], status.padEnd(statusWidth)), labelOf(check).padEnd(checkWidth), found].join(GAP),
      ...details.map((line) => `${indent}| ${line}`.trimEnd()),
      ...(remedy === undefined ? [] : [`${indent}fix: ${remedy}`]),
    ])
    .join('\n')
}
