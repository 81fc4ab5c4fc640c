/** Test fixtures: a small report that uses every report feature, and run metadata that causes no warnings. */
import type { Report, RunFacts } from '../../../lab/bench/report.ts'
import type { Panel } from '../../../lab/charts/draw.ts'

const panel = (title: string): Panel => ({
  title,
  x: { name: 'requested, GET/s' },
  y: { name: 'achieved, GET/s' },
  lines: [
    {
      name: 'ours',
      symbols: true,
      points: [
        [1, 1],
        [2, 2],
      ],
    },
    {
      name: 'ideal',
      dashed: true,
      points: [
        [0, 0],
        [3, 3],
      ],
    },
  ],
})

export const REPORT: Report = {
  title: 'Ours & <theirs>',
  summary: ['0.99 of the ideal | *nearly*'],
  sections: [
    {
      title: 'One',
      text: ['<script>alert("1")</script>', '- no list'],
      table: {
        columns: ['what', 'GET/s', 'verdict'],
        rows: [
          ['a|b', '≥ 1,024', 'met'],
          ['c', '–', '0 of 2'],
        ],
      },
      figures: [{ file: 'figure-2', caption: 'Figure 2. "All" of it.', panels: [panel('Left'), panel('Right')] }],
    },
    { title: 'Two', text: [], figures: [{ file: 'figure-3', caption: 'Figure 3', panels: [panel('Alone')] }] },
  ],
  raw: { points: [1, 2, 3] },
  versions: { haproxy: '2.6.12' },
}

export const RUN: RunFacts = {
  bench: 'paper',
  command: 'dpr bench paper --seed 7',
  options: { datapaths: ['tun'] },
  seed: 7,
  quick: false,
  seconds: 4_000,
  machine: {
    startedAt: '2026-12-20T08:00:00.000Z',
    kernel: '6.18.0',
    cores: 2,
    cpu: 'AMD EPYC',
    memoryMiB: 8_192,
    node: 'v24.21.0',
    loadAverage: 0.1,
    commit: '0123456789ab',
  },
  stealShare: 0.001,
}
