/** The evidence of whole daemons, as the cluster status, `dpr join` and `dpr doctor --cluster` use it. */
import { expect, test } from 'vitest'
import { verification } from '../../cli/join/verification.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import type { EvidenceJson } from '../../node/base/schema/evidence-api.ts'
import { clientFindings } from '../../node/interfaces/doctor/client-findings.ts'
import { inCluster } from './cluster.ts'

test.each(['floating-vip', 'node-ip'] as const)('%s: an idle cluster is verified by the probes of a command', (mode) =>
  inCluster({ mode }, async (cluster) => {
    const view = () => cluster.get<ClusterJson>('h2', 'cluster/status')
    const probing = cluster.post<EvidenceJson>('h2', 'evidence', {})
    await cluster.pass(1_000)
    const probed = await probing
    const { service } = (await view()).services.find(({ protocol }) => protocol === 'tcp')!
    expect(verification(await cluster.status('h2'), [service], probed).clause).toBe(`, and serves ${service}`)
    const after = await view()
    expect(new Set(after.evidence!.addresses.map(({ state }) => state))).toEqual(new Set(['answering']))
    expect(clientFindings(probed, after)[0]!.found).toMatch(/^answering: /u)
  }),
)
