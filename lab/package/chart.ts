/** Packs the Helm chart in `chart/`, and renders the plain manifest from the packed chart. */
import { execFileSync } from 'node:child_process'
import { cpSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { parse, stringify } from 'yaml'
import { packDirectory } from './archive.ts'
import { PROJECT } from './bundle.ts'
import { findHelm, HELM_MISSING } from './helm.ts'
import type { Build } from './tree.ts'
import { UnavailableError } from './unavailable.ts'

const CHART = join(PROJECT, 'chart')
/** The namespace that the plain manifest creates. */
export const MANIFEST_NAMESPACE = 'dpr-system'
/** Kubernetes has this API since 1.30. Without a cluster, Helm renders the admission policy only if it is named. */
const ADMISSION_POLICY_API = 'admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy'

/** The repository from which the chart takes the image by default. */
export function defaultRepository(): string {
  return (readYaml('values.yaml') as { image: { repository: string } }).image.repository
}

/** Needs no Helm. @returns the path of the chart archive */
export function packChart(directory: string, { version, date }: Build): string {
  const target = join(directory, `dpr-${version}.tgz`)
  using work = mkdtempDisposableSync(join(tmpdir(), 'dpr-chart-'))
  const chart = join(work.path, 'root/dpr')
  cpSync(CHART, chart, { recursive: true })
  cpSync(join(PROJECT, 'LICENSE'), join(chart, 'LICENSE'))
  writeFileSync(join(chart, 'Chart.yaml'), stringify({ ...readYaml('Chart.yaml'), version, appVersion: version }))
  packDirectory(join(work.path, 'root'), join(work.path, 'chart.tar'), date)
  writeFileSync(target, gzipSync(readFileSync(join(work.path, 'chart.tar'))))
  return target
}

/** Renders a chart archive with its default values. @returns the path of the manifest, beside the chart */
export function writeManifest(chart: string): string {
  const helm = findHelm()
  if (helm === undefined) throw new UnavailableError(`the plain manifest ${HELM_MISSING}`)
  const options = ['--namespace', MANIFEST_NAMESPACE, '--api-versions', ADMISSION_POLICY_API]
  const resources = execFileSync(helm, ['template', 'dpr', chart, ...options], { encoding: 'utf8' })
  const labels = Object.fromEntries(
    ['enforce', 'audit', 'warn'].map((mode) => [`pod-security.kubernetes.io/${mode}`, 'privileged']),
  )
  const namespace = stringify({ apiVersion: 'v1', kind: 'Namespace', metadata: { name: MANIFEST_NAMESPACE, labels } })
  const target = chart.replace(/\.tgz$/u, '.yaml')
  writeFileSync(target, `# DPR in node-IP mode. For other settings, use the Helm chart.\n${namespace}${resources}`)
  return target
}

function readYaml(name: string): object {
  return parse(readFileSync(join(CHART, name), 'utf8')) as object
}
