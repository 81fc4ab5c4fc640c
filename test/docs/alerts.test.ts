/**
 * The alert rules of examples/monitoring, judged by promtool: each fires in its case, where no other does, and none in a cluster
 * that is well, restarts host by host, or has one host drained. A case says what differs from three healthy hosts.
 */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { parse } from 'yaml'
import { COMMANDS } from '../../cli/commands.ts'
import { isInstalled, run } from '../../lab/command.ts'
import { METRICS } from '../../node/api/metrics-table.ts'

const RULES = join(import.meta.dirname, '../../examples/monitoring/alerts.yaml')

interface Rule {
  alert: string
  expr: string
  labels: { severity: string }
  annotations: { summary: string; description: string; runbook_url: string }
}
const text = readFileSync(RULES, 'utf8')
const rules = (parse(text) as { groups: [{ rules: Rule[] }] }).groups[0].rules

const MANUAL = 'https://manual.example'

/** Usual length of a case, minutes; there is one sample a minute. */
const MINUTES = 40
const HOSTS = ['h1', 'h2', 'h3'] as const
type Host = (typeof HOSTS)[number]

/** Values of a metric: one that stays, or several as promtool writes them. */
type Values = number | string
/** Values that differ from a healthy cluster's, by host, or `all`, and metric. */
type Changes = Readonly<Record<`${Host | 'all'} ${string}`, Values>>

const HEALTHY: Readonly<Record<string, Values>> = {
  up: 1,
  'dpr_build_info{policy="above-average"}': 1,
  dpr_start_time_seconds: 1_000,
  dpr_draining: 0,
  dpr_steering: 1,
  'dpr_warnings{about="host"}': 0,
  'dpr_warnings{about="drain"}': 0,
  'dpr_warnings{about="cluster"}': 0,
  'dpr_warnings{about="differences"}': 0,
  'dpr_service_health{health="healthy",service="tcp/80"}': 1,
  dpr_load_ratio: 0.5,
  dpr_cluster_load_ratio: 0.5,
  'dpr_engine_limit_used{of="flow_entries"}': 500,
  'dpr_engine_limit_max{of="flow_entries"}': 1_000,
  dpr_packets_in_total: '0+60000x60',
  'dpr_packets_dropped_total{reason="overload"}': 0,
  'dpr_packets_dropped_total{reason="ip-ttl"}': '0+6000x60',
  'dpr_engine_events_total{event="arpConflicts"}': 0,
  'dpr_published_addresses{role="accepted"}': 4,
  'dpr_published_addresses{role="announced"}': 1,
  'dpr_published_addresses{role="anycast"}': 1,
  'dpr_published_addresses{role="unannounced"}': 0,
  'dpr_path_peers{way="closed"}': 0,
  'dpr_members{status="alive"}': 3,
  'dpr_members{status="dead"}': 0,
  'dpr_report_age_seconds{of="oldest"}': 0.4,
  dpr_strangers_total: 0,
  'dpr_gossip_events_total{event="stalls"}': 0,
}

/** Values of a host whose daemon has ended after some minutes: nothing of it is scraped any more. */
const ended = (host: Host, minutes: number): Changes =>
  Object.fromEntries(
    Object.entries(HEALTHY).map(([metric, value]) => [
      `${host} ${metric}`,
      metric === 'up' ? `1+0x${minutes} 0+0x${MINUTES}` : `${before(value)}x${minutes} stale`,
    ]),
  )
const before = (value: Values): string => (typeof value === 'number' ? `${value}+0` : value.split('x')[0]!)

/** Values that somebody sees while a host is away for some minutes. */
const away = (from: number, minutes: number, there: number, meanwhile: number): string =>
  `${there}+0x${from - 1} ${meanwhile}+0x${minutes - 1} ${there}+0x${MINUTES}`

/** Values while hosts restart in turn, ten minutes apart; each is gone for a minute, and its counters begin anew. */
const ROLLING: Changes = {
  ...Object.fromEntries(
    HOSTS.flatMap((host, i) => {
      const at = 10 * (i + 1)
      return [
        [`${host} up`, away(at, 1, 1, 0)],
        [`${host} dpr_start_time_seconds`, `1000+0x${at - 1} _ ${at * 60}+0x${MINUTES}`],
        [`${host} dpr_packets_in_total`, `0+60000x${at - 1} _ 0+60000x${MINUTES}`],
        [`${host} dpr_steering`, `1+0x${at - 1} _ 0 1+0x${MINUTES}`],
        [`${host} dpr_draining`, `0+0x${at - 1} _ 1 0+0x${MINUTES}`],
        [`${host} dpr_gossip_events_total{event="refutations"}`, `0+0x${at} 1+0x${MINUTES}`],
      ]
    }),
  ),
  'all dpr_members{status="alive"}': `3+0x9 2 3+0x8 2 3+0x8 2 3+0x${MINUTES}`,
  'all dpr_members{status="dead"}': `0+0x9 1 0+0x8 1 0+0x8 1 0+0x${MINUTES}`,
  'all dpr_path_peers{way="closed"}': `0+0x10 1 0+0x8 1 0+0x8 1 0+0x${MINUTES}`,
  'all dpr_warnings{about="differences"}': `0+0x9 1+0x20 0+0x${MINUTES}`,
}

type Labels = Readonly<Record<string, string>>
const at = (host: Host, more: Labels = {}): Labels => ({ job: 'web', instance: `${host}:9600`, name: host, ...more })
const cluster: Labels = { job: 'web' }

interface Case {
  is: string
  when: Changes
  /** Name, labels and summary of all alerts that fire at the end. */
  fires: readonly (readonly [alert: string, labels: Labels, summary: string])[]
  minutes?: number
}

const CASES: readonly Case[] = [
  { is: 'all is well', when: {}, fires: [] },
  { is: 'the hosts restart in turn', when: ROLLING, fires: [] },
  {
    is: 'a host is drained: old connections stay, its server is stopped, and the others have more to do',
    when: {
      'h2 dpr_draining': 1,
      'h2 dpr_warnings{about="drain"}': 1,
      'h2 dpr_load_ratio': 0.95,
      'h2 dpr_service_health{health="healthy",service="tcp/80"}': 0,
      'h2 dpr_published_addresses{role="announced"}': 0,
      'h1 dpr_published_addresses{role="announced"}': 2,
      'all dpr_cluster_load_ratio': 0.6,
    },
    fires: [],
  },
  {
    is: 'two entry nodes have ejected the same backend node',
    when: {
      'h1 dpr_backend_ejected{backend="h2",family="ipv4",service="tcp/80",stage="no-reply"}': 1,
      'h3 dpr_backend_ejected{backend="h2",family="ipv4",service="tcp/80",stage="no-reply"}': 1,
    },
    fires: [
      [
        'DprBackendEjected',
        { ...cluster, backend: 'h2', family: 'ipv4', service: 'tcp/80', stage: 'no-reply' },
        'h2: ejected for tcp/80 (ipv4): no-reply',
      ],
    ],
  },
  {
    is: 'everything is just below its limit, or soon over',
    when: {
      'h1 up': `1+0x${MINUTES - 4} 0+0x4`,
      'h1 dpr_load_ratio': 0.79,
      'all dpr_cluster_load_ratio': 0.5,
      'h1 dpr_engine_limit_used{of="flow_entries"}': 890,
      'h1 dpr_packets_dropped_total{reason="overload"}': '0+500x60',
      'h1 dpr_start_time_seconds': `1000+0x${MINUTES - 10} 2000 3000 4000+0x10`,
      'h1 dpr_gossip_events_total{event="stalls"}': `0+0x${MINUTES - 20} 20+0x20`,
      'h1 dpr_engine_events_total{event="arpConflicts"}': `0+0x${MINUTES - 8} 3+0x10`,
      'all dpr_path_peers{way="closed"}': `0+0x${MINUTES - 2} 1 1`,
      'all dpr_published_addresses{role="unannounced"}': `0+0x${MINUTES - 1} 1`,
      'h2 dpr_published_addresses{role="announced"}': `1+0x${MINUTES - 2} 2 2`,
      'all dpr_warnings{about="host"}': `0+0x${MINUTES - 14} 1+0x14`,
      'all dpr_report_age_seconds{of="oldest"}': 4,
      'all dpr_strangers_total': `0+0x${MINUTES - 10} 5+0x10`,
    },
    fires: [],
  },
  {
    is: 'one host is cut off, and takes an address for unannounced that others announce',
    when: { 'h3 dpr_published_addresses{role="unannounced"}': 2 },
    fires: [],
  },
  {
    is: 'nobody announces an address',
    when: {
      'all dpr_published_addresses{role="unannounced"}': 1,
      'h3 dpr_published_addresses{role="announced"}': 0,
    },
    fires: [['DprAddressUnannounced', cluster, 'web: published addresses that nobody announces: 1']],
  },
  {
    is: 'two hosts announce one address',
    when: { 'h2 dpr_published_addresses{role="announced"}': 2 },
    fires: [['DprAddressAnnouncedTwice', cluster, 'web: two hosts announce one published address']],
  },
  {
    is: 'a machine that is no member claims an address',
    when: { 'h2 dpr_engine_events_total{event="arpConflicts"}': '0+6x60' },
    fires: [
      [
        'DprAddressConflict',
        at('h2', { event: 'arpConflicts' }),
        'h2: another machine claims an address that this host announces',
      ],
    ],
  },
  {
    is: 'a host dies',
    when: {
      'all dpr_members{status="alive"}': 2,
      'all dpr_members{status="dead"}': 1,
      'h1 dpr_published_addresses{role="announced"}': `1+0x10 2+0x${MINUTES}`,
      ...ended('h3', 10),
    },
    fires: [
      ['DprDaemonSilent', { job: 'web', instance: 'h3:9600' }, 'h3:9600: the daemon does not answer Prometheus'],
      ['DprMemberDead', cluster, 'web: dead members: 1'],
    ],
  },
  {
    is: 'all daemons have ended',
    when: { ...ended('h1', 10), ...ended('h2', 10), ...ended('h3', 10) },
    fires: HOSTS.map((host) => [
      'DprDaemonSilent',
      { job: 'web', instance: `${host}:9600` },
      `${host}:9600: the daemon does not answer Prometheus`,
    ]),
  },
  {
    is: 'gossip of one host does not pass',
    when: {
      'all dpr_members{status="alive"}': 2,
      'all dpr_members{status="dead"}': 1,
      'h3 dpr_members{status="alive"}': 1,
      'h3 dpr_members{status="dead"}': 2,
    },
    fires: [
      ['DprMemberDead', cluster, 'web: dead members: 2'],
      ['DprHostCutOff', at('h3', { status: 'alive' }), 'h3: it is cut off from other members that live'],
    ],
  },
  {
    is: 'a daemon ends again and again',
    when: { 'h1 dpr_start_time_seconds': '1000+60x60' },
    fires: [['DprRestartsAgain', at('h1'), 'h1: the daemon starts again and again']],
  },
  {
    is: 'a host starves its daemon',
    when: { 'h1 dpr_gossip_events_total{event="stalls"}': '0+1x60' },
    fires: [
      [
        'DprHostStarved',
        at('h1', { event: 'stalls' }),
        'h1: the daemon stands still again and again, or others think so',
      ],
    ],
  },
  {
    is: 'packets do not pass the engine',
    when: { 'h2 dpr_steering': 0 },
    fires: [['DprSteeringOpen', at('h2'), 'h2: connections are not balanced, since they do not pass the engine']],
  },
  {
    is: 'a server is ill',
    when: { 'h2 dpr_service_health{health="healthy",service="tcp/80"}': 0 },
    fires: [['DprServerIll', at('h2', { health: 'healthy', service: 'tcp/80' }), 'h2: the server for tcp/80 is ill']],
  },
  {
    is: 'all servers are ill',
    when: { 'all dpr_service_health{health="healthy",service="tcp/80"}': 0 },
    fires: [
      ['DprServiceDown', { job: 'web', service: 'tcp/80' }, 'web: no host has a healthy server for tcp/80'],
      ...HOSTS.map(
        (host) =>
          [
            'DprServerIll',
            at(host, { health: 'healthy', service: 'tcp/80' }),
            `${host}: the server for tcp/80 is ill`,
          ] as const,
      ),
    ],
  },
  {
    is: 'all hosts are full',
    when: { 'all dpr_load_ratio': 0.95, 'all dpr_cluster_load_ratio': 0.95 },
    fires: [['DprClusterFull', cluster, 'web: the hosts are 95% full on average']],
  },
  {
    is: 'a host stays far busier than the average',
    when: { 'h1 dpr_load_ratio': 1, 'all dpr_cluster_load_ratio': 0.5 },
    fires: [['DprLoadUneven', at('h1'), 'h1: its load is 50% of a full host above the average']],
  },
  {
    is: 'a host stays far busier than the average, as its policy wants',
    when: {
      'h1 dpr_load_ratio': 1,
      'h1 dpr_build_info{policy="above-average"}': '_',
      'h1 dpr_build_info{policy="local"}': 1,
    },
    fires: [],
  },
  {
    is: 'with load source requests, high and uneven loads are only a display scale',
    when: { 'all dpr_learned_capacity_ratio': 1, 'h1 dpr_load_ratio': 3, 'all dpr_cluster_load_ratio': 2 },
    fires: [],
  },
  {
    is: 'in a mixed cluster, a node that counts flows stays far busier than the average',
    when: { 'h2 dpr_learned_capacity_ratio': 1, 'h1 dpr_load_ratio': 1, 'h2 dpr_load_ratio': 1 },
    fires: [['DprLoadUneven', at('h1'), 'h1: its load is 50% of a full host above the average']],
  },
  {
    is: 'admission control keeps refusing connections',
    when: { 'all dpr_packets_dropped_total{reason="admission"}': '0+600x60' },
    fires: [['DprAdmissionRefusing', cluster, 'web: admission control refuses 30 connections per second']],
  },
  {
    is: 'admission control refuses one burst',
    when: { 'h1 dpr_packets_dropped_total{reason="admission"}': '0+0x10 5000+0x40' },
    fires: [],
  },
  {
    is: 'a living member does not report its load',
    when: { 'all dpr_report_age_seconds{of="oldest"}': 90 },
    fires: [['DprLoadsUnknown', cluster, 'web: a living member has not reported its load for 1m 30s']],
  },
  {
    is: 'packets reach one host from nowhere',
    when: { 'all dpr_path_peers{way="closed"}': 1, 'h2 dpr_path_peers{way="closed"}': 2 },
    fires: [
      ['DprPathClosed', at('h2', { way: 'closed' }), 'h2: living members that packets do not reach from here: 2'],
    ],
  },
  {
    is: 'a host cannot keep up',
    when: { 'h2 dpr_packets_dropped_total{reason="overload"}': '0+3000x60' },
    fires: [['DprPacketsLost', at('h2'), 'h2: 5% of the packets are lost']],
  },
  {
    is: 'the flow table is nearly full',
    when: { 'h2 dpr_engine_limit_used{of="flow_entries"}': 950 },
    fires: [['DprFlowTableFull', at('h2', { of: 'flow_entries' }), 'h2: the flow table is 95% full (flow_entries)']],
  },
  {
    is: 'a disk is full',
    when: { 'h2 dpr_warnings{about="host"}': 1 },
    fires: [['DprHostWarns', at('h2', { about: 'host' }), 'h2: warnings about this host: 1']],
  },
  {
    is: 'an address is published twice',
    when: { 'all dpr_warnings{about="cluster"}': 1 },
    fires: [['DprClusterWarns', cluster, 'web: warnings about the cluster: 1']],
  },
  {
    is: 'one host was left out of an update',
    when: { 'all dpr_warnings{about="differences"}': 1 },
    minutes: 7 * 60,
    fires: [['DprMembersDiffer', cluster, 'web: members have different versions, services or settings']],
  },
  {
    is: 'somebody knocks without the key',
    when: { 'h1 dpr_strangers_total': '0+1x60' },
    fires: [['DprStranger', at('h1'), 'h1: somebody knocks again and again without the cluster key']],
  },
]

/** Series of a host's metric like `dpr_members{status="dead"}`, as Prometheus stores it. */
function seriesOf(host: Host, metric: string): string {
  const [name, labels] = metric.replace('}', '').split('{')
  const own = [`job="web"`, `instance="${host}:9600"`, ...(name === 'dpr_build_info' ? [`name="${host}"`] : [])]
  return `${name}{${[...own, labels].filter(Boolean).join()}}`
}

function valuesOf(value: Values, minutes: number): string {
  if (typeof value === 'number') return `${value}+0x${minutes}`
  // A counter that grows does so to the end of a longer case, too.
  return value.replace(/^(\d+\+\d+)x60$/u, `$1x${minutes}`)
}

function unitTest({ is, when, fires, minutes = MINUTES }: Case): unknown {
  const series = HOSTS.flatMap((host) => {
    const changed = Object.entries(when).flatMap(([key, value]) => {
      const [who, ...metric] = key.split(' ')
      return who === host || who === 'all' ? [[metric.join(' '), value, who] as const] : []
    })
    // Values of one host count more than those of all.
    const sorted = changed.toSorted((a, b) => Number(b[2] === 'all') - Number(a[2] === 'all'))
    const all = { ...HEALTHY, ...Object.fromEntries(sorted.map(([metric, value]) => [metric, value])) }
    return Object.entries(all).map(([metric, value]) => ({
      series: seriesOf(host, metric),
      values: valuesOf(value, minutes),
    }))
  })
  const byAlert = Map.groupBy(fires, ([alert]) => alert)
  return {
    name: is,
    interval: '1m',
    external_labels: { manual: MANUAL },
    input_series: series,
    alert_rule_test: [...byAlert].map(([alertname, expected]) => ({
      eval_time: `${minutes}m`,
      alertname,
      exp_alerts: expected.map(([, labels, summary]) => {
        const rule = rules.find(({ alert }) => alert === alertname)!
        const description = rule.annotations.description.replaceAll(
          /\{\{ \$labels\.(\w+) \}\}/gu,
          (_, name: string) => labels[name] ?? '',
        )
        const page = rule.annotations.runbook_url.replace('{{ $externalLabels.manual }}', MANUAL)
        return {
          exp_labels: { ...labels, severity: rule.labels.severity },
          exp_annotations: { summary, description, runbook_url: page },
        }
      }),
    })),
    promql_expr_test: [
      {
        // The expression also finds alerts that fired in between.
        expr: `count by (alertname) (present_over_time(ALERTS{alertstate="firing"}[${minutes}m]))`,
        eval_time: `${minutes}m`,
        exp_samples: [...byAlert].map(([alert, { length }]) => ({ labels: `{alertname="${alert}"}`, value: length })),
      },
    ],
  }
}

/** Time limit for a promtool that hangs: it computes for some two seconds, which take minutes on a busy machine. */
const PROMTOOL_MS = 500_000

test.skipIf(!isInstalled('promtool'))(
  'promtool: in each case exactly what should fire does',
  { tags: 'long' },
  async () => {
    const directory = mkdtempSync(join(tmpdir(), 'dpr-alerts-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const [short, long] = ['1m', '10m'].map((interval) => {
      const cases = CASES.filter(({ minutes = MINUTES }) => minutes > MINUTES === (interval === '10m'))
      const file = join(directory, `${interval}.yaml`)
      // The file is JSON, all of which YAML has.
      const tests = { rule_files: [RULES], evaluation_interval: interval, tests: cases.map(unitTest) }
      writeFileSync(file, JSON.stringify(tests))
      return file
    })
    const command = ['promtool', 'test', 'rules', short!, long!]
    const { code, stdout, stderr } = await run(command, { timeoutMs: PROMTOOL_MS })
    expect(code, stdout + stderr).toBe(0)
  },
)

test('every alert names the section of the manual that says what to do', () => {
  for (const { alert, annotations } of rules) {
    const [, page, section] = /^\{\{ \$externalLabels\.manual \}\}\/([\w-]+\.md)#([\w-]+)$/u.exec(
      annotations.runbook_url,
    )!
    const headings = readFileSync(join(import.meta.dirname, '../../docs', page!), 'utf8').match(/^#+ .+$/gmu)!
    const sections = headings.map((heading) =>
      heading
        .toLowerCase()
        .replaceAll(/[^\w -]/gu, '')
        .trim()
        .replaceAll(' ', '-'),
    )
    expect(sections, `${alert}: ${page}`).toContain(section)
  }
})

test('every alert has a case in which it fires', () => {
  const fired = new Set(CASES.flatMap(({ fires }) => fires.map(([alert]) => alert)))
  expect(rules.map(({ alert }) => alert).filter((alert) => !fired.has(alert))).toEqual([])
})

test('metrics and commands that the rules name are there', () => {
  const metrics = new Set(METRICS.map(({ name }) => name))
  expect([...text.matchAll(/\bdpr_\w+/gu)].map(([name]) => name).filter((name) => !metrics.has(name))).toEqual([])
  const commands = [...text.matchAll(/`dpr ([a-z]+(?: [a-z]+)?)/gu)].map(([, words]) => words!.replace(' ', ':'))
  expect(commands.length).toBeGreaterThan(20)
  expect(commands.filter((id) => !(id in COMMANDS))).toEqual([])
})
