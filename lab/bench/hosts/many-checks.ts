/**
 * Measures a daemon with many checked services: its CPU time, the time of an apply, and the longest stall of its main
 * thread while services are added, changed and queried, and while all their servers fail and recover.
 */
import { generateKeyPairSync } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { Agent } from 'node:http'
import { parse, stringify } from 'yaml'
import { pauseRun, scoped, type RunContext } from '../context.ts'
import { fixed, percent } from '../format.ts'
import { cpuDuring, schedulerTimes } from '../kernel-counts.ts'
import { benchLab, daemonPid, metricValue, readPage, runOn } from '../labs.ts'
import { tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { SERVICE_PORT } from '../../spec.ts'
import { untilTrue } from '../../waiting.ts'
import { publicKeyOf } from '../../../node/features/configuration/operator-key.ts'

const COUNTS = [100, 1_024]
const SETTLE_MS = 10_000
const STEADY_MS = 15_000
const STEP_MS = 60_000
const POLL_MS = 10

export async function manyChecks(context: RunContext, counts = COUNTS) {
  const runs = []
  for (const count of counts) runs.push(await scoped(context, (scope) => measure(scope, count)))
  const [seconds, ms] = [fixed(1, 's'), fixed(0)]
  const stallColumns = Object.keys(runs[0]!.steps).map((step) => [
    step,
    ({ steps }: Run) => `${ms(steps[step]!.stallMs)} (${ms(steps[step]!.stallCpuMs)})`,
  ])
  const sections = [
    tableOf({
      title: 'TCP checks of many services on two nodes and two VIPs',
      how: `Scheduler CPU time of one daemon over ${STEADY_MS / 1_000} s, and the time until each step has taken effect.`,
      rows: runs,
      columns: {
        'checks per second': ({ rate }) => rate.toFixed(0),
        'CPU, % of a core': ({ share }) => percent(share),
        apply: ({ steps }) => seconds(steps['apply']!.seconds),
        'all fail': ({ steps }) => seconds(steps['all fail']!.seconds),
        'all recover': ({ steps }) => seconds(steps['all recover']!.seconds),
      },
    }),
    tableOf({
      title: 'Longest stall of the main thread, ms',
      how: `The longest wait for a request that is repeated every ${POLL_MS} ms, and in parentheses the most CPU time in one.`,
      rows: runs,
      columns: Object.fromEntries(stallColumns),
    }),
  ]
  return { sections, runs }
}

type Run = Awaited<ReturnType<typeof measure>>

async function measure(context: RunContext, count: number) {
  const ports = Array.from({ length: count }, (_, i) => (i === 0 ? SERVICE_PORT : 10_000 + i))
  const { privateKey } = generateKeyPairSync('ed25519')
  const keys = { operatorKeys: [publicKeyOf(privateKey)] }
  const server = `exec ${process.execPath} -e 'for (const port of [${ports.join()}]) net.createServer((s) => s.destroy()).listen(port)'`
  const lab = await benchLab(context, { segments: 1, hostsPerSegment: 2, server, overrides: { h1: keys, h2: keys } })
  const { directory, config } = lab.paths('h1')
  writeFileSync(`${directory}/key`, privateKey.export({ type: 'pkcs8', format: 'pem' }), { mode: 0o600 })
  const dpr = (...words: string[]) => runOn(lab, 'h1', ['dpr', ...words], { timeoutMs: STEP_MS })
  const servicesWith = (check: object) =>
    ports.map((port) => ({ protocol: 'tcp', port, check: { type: 'tcp', ...check } }))
  const apply = (check: object) => {
    writeFileSync(`${directory}/services.json`, JSON.stringify({ services: servicesWith(check) }))
    return dpr('config', 'apply', `${directory}/services.json`, '--key', `${directory}/key`)
  }
  const untilAll = (health: string) => {
    const isDone = async (): Promise<boolean> => {
      await pauseRun(context, 500)
      return (await lab.peers('h2')).every(
        (peer) => peer.name !== 'h1' || peer.services.every((one) => one.health === health),
      )
    }
    return untilTrue(`all services are ${health}`, isDone, STEP_MS, context.signal)
  }
  const steps: Record<string, Awaited<ReturnType<typeof withStalls>>> = {}
  const step = async (name: string, task: () => Promise<unknown>): Promise<void> => {
    context.say(`  ${count} services: ${name}`)
    steps[name] = await withStalls(context, lab, task)
  }
  const passed = async () =>
    metricValue(await readPage(lab, 'h1', '/metrics'), 'dpr_health_checks_total{outcome="passed"}')

  await step('apply', () => apply({}))
  await step('checks', () => pauseRun(context, SETTLE_MS))
  const before = await passed()
  context.say(`  ${count} services: CPU time`)
  const { share, seconds } = await cpuDuring(daemonPid(lab, 'h1'), () => pauseRun(context, STEADY_MS))
  const rate = ((await passed()) - before) / seconds
  await step('status', () => dpr('status'))
  await step('services', () => dpr('services'))
  await step('metrics', () => readPage(lab, 'h1', '/metrics'))
  writeFileSync(config, stringify({ ...(parse(readFileSync(config, 'utf8')) as object), services: servicesWith({}) }))
  await step('reload', () => dpr('node', 'reload'))
  await step('all fail', () => lab.killServer('h1').then(() => untilAll('refused')))
  await step('all recover', () => lab.startServer('h1').then(() => untilAll('healthy')))
  await step('change', () => apply({ rise: 3 }))
  return { name: `${count} services`, share, rate, steps }
}

/** Runs a task, and meanwhile measures how long the daemon leaves a trivial request unanswered. */
async function withStalls(context: RunContext, lab: Lab, task: () => Promise<unknown>) {
  const pid = daemonPid(lab, 'h1')
  const ranMs = (): number => schedulerTimes(`/proc/${pid}/task/${pid}`).ranMs
  const agent = new Agent({ keepAlive: true })
  const found = { seconds: 0, stallMs: 0, stallCpuMs: 0 }
  const poll = async (): Promise<void> => {
    while (found.seconds === 0) {
      const [sentMs, ranBeforeMs] = [performance.now(), ranMs()]
      await readPage(lab, 'h1', '/v1/deploy', agent)
      found.stallMs = Math.max(found.stallMs, performance.now() - sentMs)
      found.stallCpuMs = Math.max(found.stallCpuMs, ranMs() - ranBeforeMs)
      await pauseRun(context, POLL_MS)
    }
  }
  const startedMs = performance.now()
  const done = task().finally(() => (found.seconds = (performance.now() - startedMs) / 1_000))
  await Promise.all([done, poll()]).finally(() => agent.destroy())
  return found
}
