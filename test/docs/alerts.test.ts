/**
 * Tests the alert rules in examples/monitoring with promtool. Each rule must fire in its own case and in no other. No
 * rule may fire in a healthy cluster, during a rolling restart or for a drained node. Each case lists its differences
 * from three healthy nodes.
 */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { parse } from 'yaml'
import { COMMANDS } from '../../cli/commands.ts'
import { isInstalled, run } from '../../lab/command.ts'
import { METRICS } from '../../node/interfaces/api/metrics-table.ts'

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

/** Default length of a case in minutes, with one sample per minute. */
const MINUTES = 40
const HOSTS = ['h1', 'h2', 'h3'] as const
type Host = (typeof HOSTS)[number]

/** A metric's values: a constant, or a series in promtool notation. */
type Values = number | string
/** Values that differ from a healthy cluster, keyed by node (or `all`) and metric. */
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
  'dpr_service_up{service="tcp/80"}': 1,
  dpr_load_ratio: 0.5,
  dpr_cluster_load_ratio: 0.5,
  'dpr_engine_limit_used{of="protected_entries"}': 500,
  'dpr_engine_limit_max{of="protected_entries"}': 1_000,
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

/** Values for a node whose daemon exits after `minutes`. Its series then become stale. */
const ended = (host: Host, minutes: number): Changes =>
  Object.fromEntries(
    Object.entries(HEALTHY).map(([metric, value]) => [
      `${host} ${metric}`,
      metric === 'up' ? `1+0x${minutes} 0+0x${MINUTES}` : `${before(value)}x${minutes} stale`,
    ]),
  )
const before = (value: Values): string => (typeof value === 'number' ? `${value}+0` : value.split('x')[0]!)

/** A series that has the value `meanwhile` while a node is down, and `there` otherwise. */
const away = (from: number, minutes: number, there: number, meanwhile: number): string =>
  `${there}+0x${from - 1} ${meanwhile}+0x${minutes - 1} ${there}+0x${MINUTES}`

/** A rolling restart, one node every ten minutes. Each node is down for a minute, and its counters reset. */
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
  { is: 'healthy cluster', when: {}, fires: [] },
  { is: 'rolling restart', when: ROLLING, fires: [] },
  {
    is: 'a drained node keeps old connections, its server is stopped, and its peers are busier',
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
    is: 'every value is just below its threshold, or exceeds it only briefly',
    when: {
      'h1 up': `1+0x${MINUTES - 4} 0+0x4`,
      'h1 dpr_load_ratio': 0.79,
      'all dpr_cluster_load_ratio': 0.5,
      'h1 dpr_engine_limit_used{of="protected_entries"}': 890,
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
    is: 'one partitioned node wrongly reports a VIP as unannounced',
    when: { 'h3 dpr_published_addresses{role="unannounced"}': 2 },
    fires: [],
  },
  {
    is: 'a VIP has no owner',
    when: {
      'all dpr_published_addresses{role="unannounced"}': 1,
      'h3 dpr_published_addresses{role="announced"}': 0,
    },
    fires: [['DprAddressUnannounced', cluster, 'web: VIPs without an owner: 1']],
  },
  {
    is: 'a node serves a floating IP that has no owner',
    when: {
      'all dpr_published_addresses{role="unannounced"}': 1,
      'all dpr_floating_ip{address="203.0.113.1",role="owner"}': 0,
      'h1 dpr_floating_ip{address="203.0.113.1",role="receiver"}': 1,
    },
    fires: [],
  },
  {
    is: 'one floating IP has two receivers, one is moving, and one has neither an owner nor a receiver',
    when: {
      'all dpr_published_addresses{role="unannounced"}': 2,
      'h1 dpr_floating_ip{address="203.0.113.1",role="receiver"}': 1,
      'h2 dpr_floating_ip{address="203.0.113.1",role="receiver"}': 1,
      'h1 dpr_floating_ip{address="203.0.113.2",role="receiver"}': 1,
      'h2 dpr_floating_ip{address="203.0.113.2",role="owner"}': 1,
      'all dpr_floating_ip{address="203.0.113.3",role="receiver"}': 0,
    },
    fires: [['DprAddressUnannounced', cluster, 'web: VIPs without an owner: 1']],
  },
  {
    is: 'two nodes announce the same VIP',
    when: { 'h2 dpr_published_addresses{role="announced"}': 2 },
    fires: [['DprAddressAnnouncedTwice', cluster, 'web: two nodes announce the same VIP (split brain)']],
  },
  {
    is: 'a host outside the cluster claims a VIP',
    when: { 'h2 dpr_engine_events_total{event="arpConflicts"}': '0+6x60' },
    fires: [
      [
        'DprAddressConflict',
        at('h2', { event: 'arpConflicts' }),
        'h2: ARP conflict: another host claims a VIP of this node',
      ],
    ],
  },
  {
    is: 'a node fails',
    when: {
      'all dpr_members{status="alive"}': 2,
      'all dpr_members{status="dead"}': 1,
      'h1 dpr_published_addresses{role="announced"}': `1+0x10 2+0x${MINUTES}`,
      ...ended('h3', 10),
    },
    fires: [
      ['DprDaemonSilent', { job: 'web', instance: 'h3:9600' }, 'h3:9600: Prometheus cannot scrape the daemon'],
      ['DprMemberDead', cluster, 'web: dead nodes: 1'],
    ],
  },
  {
    is: 'all daemons have exited',
    when: { ...ended('h1', 10), ...ended('h2', 10), ...ended('h3', 10) },
    fires: HOSTS.map((host) => [
      'DprDaemonSilent',
      { job: 'web', instance: `${host}:9600` },
      `${host}:9600: Prometheus cannot scrape the daemon`,
    ]),
  },
  {
    is: 'gossip to one node is blocked',
    when: {
      'all dpr_members{status="alive"}': 2,
      'all dpr_members{status="dead"}': 1,
      'h3 dpr_members{status="alive"}': 1,
      'h3 dpr_members{status="dead"}': 2,
    },
    fires: [
      ['DprMemberDead', cluster, 'web: dead nodes: 2'],
      ['DprHostCutOff', at('h3', { status: 'alive' }), 'h3: partitioned from running peers'],
    ],
  },
  {
    is: 'a daemon restarts repeatedly',
    when: { 'h1 dpr_start_time_seconds': '1000+60x60' },
    fires: [['DprRestartsAgain', at('h1'), 'h1: the daemon restarts repeatedly']],
  },
  {
    is: 'a daemon is short of CPU',
    when: { 'h1 dpr_gossip_events_total{event="stalls"}': '0+1x60' },
    fires: [['DprHostStarved', at('h1', { event: 'stalls' }), 'h1: the daemon stalls or is suspected repeatedly']],
  },
  {
    is: 'traffic bypasses the datapath',
    when: { 'h2 dpr_steering': 0 },
    fires: [['DprSteeringOpen', at('h2'), 'h2: traffic bypasses the datapath and is not balanced']],
  },
  {
    is: 'a server is unhealthy',
    when: { 'h2 dpr_service_health{health="healthy",service="tcp/80"}': 0 },
    fires: [
      ['DprServerIll', at('h2', { health: 'healthy', service: 'tcp/80' }), 'h2: the server for tcp/80 is unhealthy'],
    ],
  },
  {
    is: 'all servers are unhealthy',
    when: { 'all dpr_service_health{health="healthy",service="tcp/80"}': 0, 'all dpr_service_up{service="tcp/80"}': 0 },
    fires: [
      ['DprServiceDown', { job: 'web', service: 'tcp/80' }, 'web: no node has a healthy server for tcp/80'],
      ...HOSTS.map(
        (host) =>
          [
            'DprServerIll',
            at(host, { health: 'healthy', service: 'tcp/80' }),
            `${host}: the server for tcp/80 is unhealthy`,
          ] as const,
      ),
    ],
  },
  {
    is: 'a busy primary, whose standbys fail its check, and which fails the check of the replicas',
    when: {
      'all dpr_service_up{service="pg"}': 1,
      'all dpr_service_primaries{service="pg"}': `1+0x${MINUTES - 1} 2`,
      'all dpr_service_health{health="healthy",service="pg"}': 0,
      'h1 dpr_service_health{health="healthy",service="pg"}': 1,
      'h1 dpr_service_role{role="primary",service="pg"}': 1,
      'h2 dpr_service_role{role="standby",service="pg"}': 1,
      'h3 dpr_service_role{role="backup",service="pg"}': 1,
      'all dpr_service_health{health="healthy",service="replicas"}': 1,
      'h1 dpr_service_health{health="healthy",service="replicas"}': 0,
      'h1 dpr_service_role{role="idle",service="replicas"}': 1,
      'h1 dpr_load_ratio': 0.95,
    },
    fires: [],
  },
  {
    is: 'two nodes pass the check of a single-primary service',
    when: { 'all dpr_service_primaries{service="pg"}': 2 },
    fires: [
      ['DprSplitBrain', { ...cluster, service: 'pg' }, 'web: 2 nodes pass the check of the single-primary service pg'],
    ],
  },
  {
    is: 'each side of a partition has a primary',
    when: {
      'all dpr_service_primaries{service="pg"}': 1,
      'h1 dpr_service_role{role="primary",service="pg"}': 1,
      'h2 dpr_service_role{role="primary",service="pg"}': 1,
    },
    fires: [
      ['DprSplitBrain', { ...cluster, service: 'pg' }, 'web: 2 nodes pass the check of the single-primary service pg'],
    ],
  },
  {
    is: 'no node runs a service',
    when: { 'all dpr_service_up{service="mail"}': 0 },
    fires: [['DprServiceDown', { job: 'web', service: 'mail' }, 'web: no node has a healthy server for mail']],
  },
  {
    is: 'a service is down at one of its VIPs, which its health checks have not sampled',
    when: { 'all dpr_service_up{service="tcp/80"}': 0 },
    fires: [['DprServiceDown', { job: 'web', service: 'tcp/80' }, 'web: no node has a healthy server for tcp/80']],
  },
  {
    is: 'only one node sees a service as down',
    when: { 'all dpr_service_up{service="mail"}': 1, 'h1 dpr_service_up{service="mail"}': 0 },
    fires: [],
  },
  {
    is: 'all nodes are full',
    when: { 'all dpr_load_ratio': 0.95, 'all dpr_cluster_load_ratio': 0.95 },
    fires: [['DprClusterFull', cluster, 'web: average load is 95% of capacity']],
  },
  {
    is: 'a node stays far busier than the average',
    when: { 'h1 dpr_load_ratio': 1, 'all dpr_cluster_load_ratio': 0.5 },
    fires: [['DprLoadUneven', at('h1'), 'h1: load exceeds the cluster average by 50% of capacity']],
  },
  {
    is: 'with policy local, a node stays far busier than the average',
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
    fires: [['DprLoadUneven', at('h1'), 'h1: load exceeds the cluster average by 50% of capacity']],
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
    is: 'a live node does not report its load',
    when: { 'all dpr_report_age_seconds{of="oldest"}': 90 },
    fires: [['DprLoadsUnknown', cluster, 'web: a live node has not reported its load for 1m 30s']],
  },
  {
    is: 'all paths to one node have failed',
    when: { 'all dpr_path_peers{way="closed"}': 1, 'h2 dpr_path_peers{way="closed"}': 2 },
    fires: [['DprPathClosed', at('h2', { way: 'closed' }), 'h2: live peers without a working forwarding path: 2']],
  },
  {
    is: 'a node drops packets under overload',
    when: { 'h2 dpr_packets_dropped_total{reason="overload"}': '0+3000x60' },
    fires: [['DprPacketsLost', at('h2'), 'h2: 5% of packets are dropped']],
  },
  {
    is: 'the flow table is nearly full',
    when: { 'h2 dpr_engine_limit_used{of="protected_entries"}': 950 },
    fires: [
      ['DprFlowTableFull', at('h2', { of: 'protected_entries' }), 'h2: the flow table is 95% full (protected_entries)'],
    ],
  },
  {
    is: 'an address has a critical condition without an alert of its own',
    when: {
      'h2 dpr_conditions{code="address-failing",severity="critical",about="address"}': 1,
      'h2 dpr_conditions{code="service-down",severity="critical",about="service"}': 1,
      'h2 dpr_conditions{code="server-refusing",severity="critical",about="node"}': 1,
    },
    fires: [['DprCriticalCondition', { ...cluster, code: 'address-failing' }, 'web: address-failing']],
  },
  {
    is: 'a disk is full',
    when: { 'h2 dpr_warnings{about="host"}': 1 },
    fires: [['DprHostWarns', at('h2', { about: 'host' }), 'h2: node warnings: 1']],
  },
  {
    is: 'a VIP is configured on two nodes',
    when: { 'all dpr_warnings{about="cluster"}': 1 },
    fires: [['DprClusterWarns', cluster, 'web: cluster warnings: 1']],
  },
  {
    is: 'one node missed an upgrade',
    when: { 'all dpr_warnings{about="differences"}': 1 },
    minutes: 7 * 60,
    fires: [['DprMembersDiffer', cluster, 'web: nodes have different versions, services or settings']],
  },
  {
    is: 'a host keeps connecting without the cluster key',
    when: { 'h1 dpr_strangers_total': '0+1x60' },
    fires: [['DprStranger', at('h1'), 'h1: repeated gossip connections without a valid cluster key']],
  },
]

/** Returns the Prometheus series name for a node's metric, such as `dpr_members{status="dead"}`. */
function seriesOf(host: Host, metric: string): string {
  const [name, labels] = metric.replace('}', '').split('{')
  const own = [`job="web"`, `instance="${host}:9600"`, ...(name === 'dpr_build_info' ? [`name="${host}"`] : [])]
  return `${name}{${[...own, labels].filter(Boolean).join()}}`
}

function valuesOf(value: Values, minutes: number): string {
  if (typeof value === 'number') return `${value}+0x${minutes}`
  // Extends a growing counter to the end of a longer case.
  return value.replace(/^(\d+\+\d+)x60$/u, `$1x${minutes}`)
}

function unitTest({ is, when, fires, minutes = MINUTES }: Case): unknown {
  const series = HOSTS.flatMap((host) => {
    const changed = Object.entries(when).flatMap(([key, value]) => {
      const [who, ...metric] = key.split(' ')
      return who === host || who === 'all' ? [[metric.join(' '), value, who] as const] : []
    })
    // Per-node values override the values for `all`.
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

/** Timeout for a hung promtool. It needs about two seconds of CPU time, which can take minutes on a busy machine. */
const PROMTOOL_MS = 500_000

test.skipIf(!isInstalled('promtool'))(
  'promtool: each case fires exactly the expected alerts',
  { tags: 'long' },
  async () => {
    const directory = mkdtempSync(join(tmpdir(), 'dpr-alerts-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const [short, long] = ['1m', '10m'].map((interval) => {
      const cases = CASES.filter(({ minutes = MINUTES }) => minutes > MINUTES === (interval === '10m'))
      const file = join(directory, `${interval}.yaml`)
      // JSON is valid YAML.
      const tests = { rule_files: [RULES], evaluation_interval: interval, tests: cases.map(unitTest) }
      writeFileSync(file, JSON.stringify(tests))
      return file
    })
    const command = ['promtool', 'test', 'rules', short!, long!]
    const { code, stdout, stderr } = await run(command, { timeoutMs: PROMTOOL_MS })
    expect(code, stdout + stderr).toBe(0)
  },
)

test('every alert links to an existing section of the manual', () => {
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

test('all metrics and commands named in the rules exist', () => {
  const metrics = new Set(METRICS.map(({ name }) => name))
  expect([...text.matchAll(/\bdpr_\w+/gu)].map(([name]) => name).filter((name) => !metrics.has(name))).toEqual([])
  const commands = [...text.matchAll(/`dpr ([a-z]+(?: [a-z]+)?)/gu)].map(([, words]) => words!.replace(' ', ':'))
  expect(commands.length).toBeGreaterThan(20)
  expect(commands.filter((id) => !(id in COMMANDS))).toEqual([])
})
