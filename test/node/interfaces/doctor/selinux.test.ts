/** Doctor findings about SELinux. */
import { describe, expect, it } from 'vitest'
import { evaluateSelinux, type SelinuxFacts } from '../../../../node/interfaces/doctor/selinux.ts'
import { like, said } from './findings.ts'

describe('SELinux', () => {
  const programs = ['/opt/dpr/cli/dpr', '/opt/dpr/node']
  const systemd = { name: 'init_t', executesMemory: false }
  const service = { name: 'unconfined_service_t', executesMemory: true }
  const facts = (changes: Partial<SelinuxFacts>) => ({
    isEnforcing: true,
    programs,
    now: systemd,
    byPolicy: service,
    ...changes,
  })

  it.each<[string, SelinuxFacts | undefined, string[], string | undefined]>([
    ['no SELinux on this host', undefined, [], undefined],
    ['the service domain allows execmem', facts({ now: service }), ['ok: '], undefined],
    ['files were copied', facts({}), ['problem: under systemd the daemon runs in domain init_t'], 'restorecon'],
    ["the policy's default labels do not help", facts({ byPolicy: systemd }), ['problem: '], 'chcon -t bin_t'],
    ["the policy's default labels are unknown", facts({ byPolicy: undefined }), ['problem: '], 'chcon -t bin_t'],
    ['SELinux is permissive', facts({ isEnforcing: false }), ['warning: '], 'restorecon'],
  ])('%s', (_name, given, lines, command) => {
    const found = evaluateSelinux(given)
    expect(said(found)).toEqual(like(...lines))
    const remedy = command === undefined ? undefined : expect.stringContaining(`${command} ${programs.join(' ')}`)
    expect(found[0]?.remedy).toEqual(remedy)
  })
})
