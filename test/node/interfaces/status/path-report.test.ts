import { describe, expect, it } from 'vitest'
import type { PathJson } from '../../../../node/base/schema/control-api.ts'
import { PathLog } from '../../../../node/interfaces/status/path-report.ts'

function path(name: string, mode: PathJson['mode'], open: boolean, encrypted = false): PathJson {
  return { name, mode, encrypted, open, why: 'because', mac: null, ipip: null, nat: null, tunnelMtu: null }
}

/** Lines that are logged, look by look: level, event, member, from, way. */
function logged(looks: readonly (readonly PathJson[])[]): string[][] {
  let lines: string[] = []
  const write = (level: string) => (fields: unknown) => {
    const { event, member, from, way } = fields as Record<string, string | undefined>
    lines.push([level, event, member, from ?? '-', way].join(' '))
  }
  const log = new PathLog({ info: write('info'), warn: write('warn') })
  return looks.map((paths) => {
    lines = []
    log.update(paths)
    return lines
  })
}

describe('the path log', () => {
  it('reports a path that comes up, changes mode, goes down and recovers', () => {
    expect(
      logged([
        [path('b', 'mac', false)],
        [path('b', 'mac', true)],
        [path('b', 'ipip', true)],
        [path('b', 'ipip', false)],
        [path('b', 'mac', true)],
      ]),
    ).toEqual([
      [],
      ['info path b closed mac'],
      ['info path b mac ipip'],
      ['warn path b ipip closed'],
      ['info path b closed mac'],
    ])
  })

  it('does not report a path as down while its first probes have no result', () => {
    const probing = {
      ...path('b', 'ipip', false),
      ipip: { state: 'unknown', answerAgeMs: null, rttMicros: null },
    } as const
    expect(logged([[path('b', 'ipip', true)], [probing]])[1]).toEqual([])
  })

  it('reports when traffic becomes unencrypted', () => {
    const looks = [true, false].map((encrypted) => [path('b', 'ipip', true, encrypted)])
    expect(logged(looks)).toEqual([['info path b - ipip in WireGuard'], ['info path b ipip in WireGuard ipip']])
  })

  it('ignores unchanged paths and departed nodes', () => {
    expect(logged([[path('b', 'mac', true)], [path('b', 'mac', true), path('c', 'ipip', true)], []])).toEqual([
      ['info path b - mac'],
      ['info path c - ipip'],
      [],
    ])
  })
})
