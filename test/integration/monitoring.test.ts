/**
 * Tests examples/monitoring with a real Prometheus and a real cluster. No alert fires while the cluster is healthy, a
 * stopped daemon is detected, and every dashboard query returns data.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { isInstalled } from '../../lab/command.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually, untilPasses } from '../patience.ts'

const EXAMPLES = join(import.meta.dirname, '../../examples/monitoring')
const LISTEN = '127.0.0.1:9090'
const JOB = 'web'
/** This node has load source `requests`; the other one counts flows. */
const REQUESTS_HOST = 'h2'

interface Target {
  expr: string
  instant?: true
}
interface Panel {
  title: string
  targets?: Target[]
}
interface Dashboard {
  panels: Panel[]
  templating: { list: { name: string; regex?: string }[] }
}
const dashboard = JSON.parse(readFileSync(join(EXAMPLES, 'dashboard.json'), 'utf8')) as Dashboard
const queries = dashboard.panels.flatMap(({ title, targets = [] }) =>
  targets.map(({ expr, instant }) => ({ title, expr, path: instant ? 'query' : 'query_range' })),
)

interface Answer<Data> {
  status: 'success' | 'error'
  error?: string
  data: Data
}
interface Series {
  metric: Record<string, string>
}
interface Alert {
  labels: { alertname: string; instance?: string }
  annotations: Record<string, string>
}
interface RuleGroup {
  lastEvaluation: string
  rules: { name: string; health: string; lastError?: string; alerts: Alert[] }[]
}

const name = `prom${process.pid}`
let lab: Lab

const scraped = (host: string): string => `${lab.host(host).address}:9600`

async function ask<Data>(path: string, parameters: Record<string, string> = {}): Promise<Data> {
  const url = `http://${LISTEN}/api/v1/${path}`
  const given = Object.entries(parameters).flatMap(([key, value]) => ['--data-urlencode', `${key}=${value}`])
  const { stdout } = await lab.exec('client', ['curl', '--silent', '--get', ...given, url])
  const answer = JSON.parse(stdout) as Answer<Data>
  if (answer.status === 'error') throw new Error(answer.error)
  return answer.data
}

const select = async (query: string): Promise<Series[]> => (await ask<{ result: Series[] }>('query', { query })).result

/** Alerts that the rules have found since then; pending ones count. */
async function alertsSince(ms: number): Promise<Alert[]> {
  const [{ lastEvaluation, rules }] = (await ask<{ groups: [RuleGroup] }>('rules')).groups
  if (Date.parse(lastEvaluation) <= ms) throw new Error('the rules have not been evaluated since')
  expect(rules.filter(({ health }) => health !== 'ok')).toEqual([])
  // This machine starves its hosts, which is no fault of theirs.
  return rules.filter((rule) => rule.name !== 'DprHostStarved').flatMap(({ alerts }) => alerts)
}

async function noAlert(): Promise<void> {
  const sinceMs = Date.now()
  await untilPasses(async () => expect(await alertsSince(sinceMs)).toEqual([]), { everyMs: 100 })
}

/** Query with its variables filled in, as Grafana does it; intervals are those of a short history. */
const filledIn = (expr: string, host: string): string =>
  expr
    .replaceAll('$cluster', JOB)
    .replaceAll('$host', scraped(host))
    .replaceAll('$__rate_interval', '10s')
    .replaceAll('$__range', '60s')

describe.skipIf(!isInstalled('prometheus'))('with prometheus', () => {
  beforeAll(async () => {
    const services = [{ protocol: 'tcp', port: 80, check: { type: 'http', intervalMs: 1_000 } }]
    const hosts = ['h1', 'h2']
    const overrides = Object.fromEntries(
      hosts.map((host, i) => [
        host,
        {
          services,
          ...(host !== REQUESTS_HOST && { load: { source: 'flows' } }),
          metrics: { listen: `10.1.0.${i + 1}:9600` },
        },
      ]),
    )
    lab = await labUp({ name, segments: 1, hostsPerSegment: hosts.length, overrides })
    const directory = lab.paths('h1').work
    const config = {
      global: { scrape_interval: '1s', evaluation_interval: '1s' },
      rule_files: [join(EXAMPLES, 'alerts.yaml')],
      scrape_configs: [{ job_name: JOB, static_configs: [{ targets: hosts.map(scraped) }] }],
    }
    const file = join(directory, 'prometheus.yaml')
    writeFileSync(file, JSON.stringify(config))
    const storage = join(directory, 'prometheus')
    const flags = [`--config.file=${file}`, `--storage.tsdb.path=${storage}`, `--web.listen-address=${LISTEN}`]
    lab.spawn('client', ['prometheus', ...flags], 'ignore')
    await eventually(
      'hosts that are scraped',
      () => select('up == 1').catch(() => []),
      ({ length }) => length === 2,
    )
  })
  afterAll(async () => await labDown(name))

  it('no alert fires in a healthy cluster', noAlert)

  it.for(queries)('the dashboard has data: $title, $expr', async ({ title, expr, path }) => {
    const host = title.endsWith('on ${host:text}') ? REQUESTS_HOST : 'h1'
    // A comparison at the end of a query hides values that are zero, or endless.
    const query = filledIn(expr, host).replace(/ (?:> 0|< \+Inf)$/u, '')
    const range = (now = Date.now() / 1_000) =>
      path === 'query' ? {} : { start: `${now - 30}`, end: `${now}`, step: '1' }
    const look = async () => (await ask<{ result: Series[] }>(path, { query, ...range() })).result
    const series = await eventually(query, look, ({ length }) => length > 0)
    expect(series.length).toBeLessThan(100)
  })

  it('the dashboard lists the nodes by name', async () => {
    const [{ metric } = { metric: {} }] = await select(`max by (instance, name) (dpr_build_info{name="h2"})`)
    const text = `{${Object.entries(metric)
      .map(([label, value]) => `${label}="${value}"`)
      .join(',')}} 1 1`
    const { regex } = dashboard.templating.list.find((variable) => variable.name === 'host')!
    expect(new RegExp(regex!.slice(1, -1), 'u').exec(text)?.groups).toEqual({ value: scraped('h2'), text: 'h2' })
  })

  it('no alert fires while a node is drained', async () => {
    await lab.exec('h2', ['dpr', 'node', 'drain', '--timeout', '0s'])
    const moved = 'dpr_draining == 1 and on (instance) dpr_published_addresses{role="announced"} == 0'
    await eventually(
      'its address is announced by another',
      () => select(moved),
      ({ length }) => length === 1,
    )
    await noAlert()
    await lab.exec('h2', ['dpr', 'node', 'undrain'])
    await eventually(
      'it has it again',
      () => select('dpr_draining == 1'),
      ({ length }) => length === 0,
    )
  })

  it('a stopped daemon fires an alert that names it', async () => {
    await lab.killDaemon('h2')
    const found = await eventually(
      'alerts',
      () => alertsSince(0),
      (all) => {
        const names = new Set(all.map(({ labels }) => labels.alertname))
        return names.has('DprDaemonSilent') && names.has('DprMemberDead')
      },
    )
    const silent = found.find(({ labels }) => labels.alertname === 'DprDaemonSilent')!
    expect(silent.annotations['description']).toContain(` on ${scraped('h2')}. `)
  })
})
