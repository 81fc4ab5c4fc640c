/** Installs and removes DPR as a user does, with Helm or the plain manifest. */
import { MANIFEST_NAMESPACE } from '../../../lab/package/chart.ts'
import { findHelm, HELM_MISSING } from '../../../lab/package/helm.ts'
import type { KubernetesArtifacts } from '../../../lab/package/kubernetes.ts'
import type { Cluster } from './cluster.ts'

export const NAMESPACE = MANIFEST_NAMESPACE
export type Mode = 'floating-vip' | 'node-ip'

/** 31 usable IPv4 addresses, and 32 IPv6 addresses. */
export const POOL = ['10.77.1.0/27', '2001:db8:77::1:0/123']

export type Values = Readonly<Record<string, unknown>>

function flagsOf(mode: Mode, values: Values): string[] {
  const all = Object.entries({ encryption: 'none', ...(mode === 'floating-vip' && { pool: POOL }), ...values })
  return all.flatMap(([key, value]) => ['--set-json', `${key}=${JSON.stringify(value)}`])
}

export class Installation {
  readonly #cluster: Cluster
  readonly #artifacts: KubernetesArtifacts

  constructor(cluster: Cluster, artifacts: KubernetesArtifacts) {
    this.#cluster = cluster
    this.#artifacts = artifacts
  }

  /** Installs or upgrades the release. Values that are not given return to their defaults. */
  async install(mode: Mode, values: Values = {}): Promise<void> {
    const flags = ['--install', '--reset-values', '--create-namespace', ...flagsOf(mode, values)]
    await this.#helm('upgrade', 'dpr', this.#artifacts.chart, ...flags)
    await this.untilRolledOut()
  }

  /** Returns the chart's objects as YAML documents, without access to the cluster. */
  async render(mode: Mode): Promise<string[]> {
    return (await this.#helm('template', 'dpr', this.#artifacts.chart, ...flagsOf(mode, {}))).split(/^---\n/mu)
  }

  async uninstall(): Promise<void> {
    await this.#helm('uninstall', 'dpr')
  }

  async applyManifest(): Promise<void> {
    await this.#cluster.kubectl('apply', '-f', this.#artifacts.manifest)
    await this.untilRolledOut()
  }

  async deleteManifest(): Promise<void> {
    await this.#cluster.kubectl('delete', '-f', this.#artifacts.manifest)
  }

  async untilRolledOut(): Promise<void> {
    await this.kubectl('rollout', 'status', 'daemonset/dpr', '--timeout=5m')
  }

  /** Runs kubectl in DPR's namespace. */
  kubectl(...args: string[]): Promise<string> {
    return this.#cluster.kubectl('--namespace', NAMESPACE, ...args)
  }

  async #helm(...args: string[]): Promise<string> {
    const helm = findHelm()
    if (helm === undefined) throw new Error(HELM_MISSING)
    return this.#cluster.exec('client', [helm, '--namespace', NAMESPACE, ...args])
  }
}
