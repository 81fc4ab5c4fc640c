/** Tests `simulate(spec)` and `dpr simulate`: report contents, determinism and errors for invalid options. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { milliseconds, namesOf, share, wholeNumber } from '../../../cli/quantities.ts'
import { simulate } from '../../../lab/simulate/simulate.ts'
import { DPR, runDpr, startDpr } from '../../cli/run-dpr.ts'
import { scratchDirectory } from '../../scratch.ts'
import { unbalanced } from '../charts/unbalanced.ts'

describe('a report', () => {
  test('separates failure types, has no false positives, and shows the effect of balancing', async () => {
    const report = await simulate({
      members: 10,
      durationMs: 20_000,
      arrivals: 'one',
      policies: ['above-average', 'local'],
      kill: 1,
      crash: 1,
      loss: 0.01,
    })
    expect(report.formedAfterMs).toBeLessThan(5_000)
    expect(report.detection.deaths.map(({ kind, unaware }) => [kind, unaware])).toEqual([
      ['daemon', 0],
      ['host', 0],
    ])
    expect(report.detection.daemons!.noticed.count).toBe(8)
    expect(report.detection.daemons!.allMs).toBeLessThan(report.detection.hosts!.allMs!)
    expect(report.falseAlarms).toMatchObject({ deaths: { stalled: 0, awake: 0 }, membersDeclaredDead: 0 })
    expect(report.reportAge.median).toBeGreaterThan(0)
    const [balanced, local] = report.policies
    expect(balanced!.redirected).toBeGreaterThan(0.5)
    expect(balanced!.imbalance).toBeLessThan(1.6)
    expect(local).toMatchObject({ policy: 'local', redirected: 0 })
    expect(local!.imbalance).toBeGreaterThan(5)
    expect(local!.arrived, 'the same arrivals').toBe(balanced!.arrived)
  })

  test('counts stalls, and reports a long stall as a false positive while stalled', async () => {
    const report = await simulate({
      members: 6,
      durationMs: 30_000,
      arrivals: 'none',
      stallMs: 9_000,
      stallEveryMs: 14_000,
    })
    expect(report.falseAlarms).toMatchObject({ stalls: 2, deaths: { awake: 0 } })
    expect(report.falseAlarms.deaths.stalled).toBeGreaterThan(0)
    expect(report.policies).toEqual([])
  })
})

describe('dpr simulate', () => {
  const args = 'simulate --members 6 --duration 5s --kill 1 --loss 2% --network datagrams --policy above-average,ring'

  test('prints the same report and draws the same well-formed SVG for the same seed', { tags: 'long' }, () => {
    const file = join(scratchDirectory('simulate'), 'plot.svg')
    const run = (): { json: string; svg: string } => {
      const flags = ['--seed', '3', '--json', '--plot', file]
      const json = execFileSync(DPR, [...args.split(' '), ...flags], { encoding: 'utf8', stdio: 'pipe' })
      return { json, svg: readFileSync(file, 'utf8') }
    }
    const { json, svg } = run()
    expect(run()).toEqual({ json, svg })
    expect(JSON.parse(json)).toMatchObject({ spec: { seed: 3, members: 6, loss: 0.02, network: 'datagrams' } })
    for (const word of ['<svg ', 'Failure detection time', 'above-average', 'ring', 'KB/s']) expect(svg).toContain(word)
    expect(unbalanced(svg)).toEqual([])
  })

  test('prints a text report by default', async () => {
    const { exitCode, stdout } = await startDpr(['simulate', '--members', '3', '--duration', '1s'])
    expect([exitCode, stdout]).toEqual([0, expect.stringContaining('above-average')])
  })

  test.each([
    ['--loss', 'lots', '--loss is "lots"; use a percentage or fraction'],
    ['--loss', '100%', '--loss is 1; it must be a fraction'],
    ['--members', '1', '--members is 1; it must be an integer from 2 to 5000'],
    ['--members', '1e3', '--members is "1e3"; use an integer'],
    ['--duration', '60', '--duration is "60"; use a duration with a unit'],
    ['--policy', 'best', '--policy is "best"; use one or more of above-average, ring'],
    ['--kill', '100', '--kill is 100; it must be'],
    ['--network', 'pigeons', '--network'],
  ])('%s %s is rejected', async (flag, value, message) => {
    const { exitCode, stderr, stdout } = await runDpr(['simulate', flag, value])
    expect(stderr[0]).toContain(message)
    expect(stderr[0]).toMatch(/^dpr: E_USAGE: /u)
    expect([exitCode, stdout]).toEqual([2, ''])
  })

  test('an unwritable plot path is rejected before the simulation starts', async () => {
    const args = ['simulate', '--members', '5000', '--duration', '1h', '--plot', '/nowhere/picture.svg']
    const { exitCode, stderr, stdout } = await startDpr(args)
    expect(stderr[0]).toMatch(/^dpr: E_FILE_UNWRITABLE: cannot write the plot \/nowhere\/picture\.svg/u)
    expect([exitCode, stdout]).toEqual([24, ''])
  })
})

test.each([
  [() => milliseconds('x', '500ms'), 500],
  [() => milliseconds('x', '0.2ms'), 0.2],
  [() => milliseconds('x', '1.5s'), 1_500],
  [() => milliseconds('x', '2min'), 120_000],
  [() => share('x', '2%'), 0.02],
  [() => share('x', '0.5'), 0.5],
  [() => wholeNumber('x', '1_000'), 1_000],
  [() => namesOf('x', 'a,b', ['a', 'b', 'c']).join(), 'a,b'],
  [() => namesOf('x', 'all', ['a', 'b', 'c']).join(), 'a,b,c'],
])('quantities: %s', (read, value) => expect(read()).toBe(value))
