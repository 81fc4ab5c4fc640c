/**
 * Entry point of the load generator, which runs in a lab's client namespace and prints JSON lines on stdout. On SIGTERM
 * or SIGINT, it starts no new requests, finishes those in flight and prints the summary. A second signal exits
 * immediately.
 *
 *   main.ts open   --url U … --rate 100 [--hold-ms 500] [--duration-s 30] [--count N] [--timeout-ms 5000] [--seed 1]
 *   main.ts closed --url U … --concurrency 16 [the same]
 *   main.ts get    --url U … --rate 200 --work-ms 20 [--work-ms-per-kb 0] [--work constant|exponential]
 *                  [--bytes 2000|specweb96] [--in-flight-max 256] [--weights 4,1] [--warm-up-s 0] [--duration-s 30]
 *                  [--timeout-ms 60000] [--seed 1]
 *   main.ts surge  --url U … --users 300 --work-ms 20 [--time-scale 1] [as get, without --rate, --bytes, --in-flight-max]
 *   main.ts poisson --url U … --rate 200 --work-ms 75 [--requests-per-connection 1] [--weights 4,1] [--warm-up-s 0]
 *                  [--duration-s 30] [--timeout-ms 5000] [--seed 1] [--pool http1|http2 --connections 16]
 *   main.ts steady --url U … --echo 100 --idle 10 --receive 10 --upload 2 --download 2 [--interval-ms 200]
 *                  [--message-bytes 64] [--bulk-bytes 16384] [--open-per-s 500] [--replace] [--life-ms 0]
 *                  [--udp 0] [--finish-ms 25000] …
 *   main.ts probe  --url U [--interval-ms 20] [--timeout-ms 200] [--duration-s 30]
 *   main.ts wait   --url U … [--timeout-ms 30000] [--tcp]
 *
 * `wait` retries every URL until it responds, and exits with code 1 on timeout. With --tcp, a successful connect is
 * enough.
 */
import { parseArgs } from 'node:util'
import { LabError } from '../errors.ts'
import { checkLoadPlan, runLoad } from './load.ts'
import { checkGetPlan, runGet } from './get.ts'
import { checkPoissonPlan, type PoissonSummary, runPoisson } from './poisson.ts'
import type { PoolProtocol } from './pools.ts'
import type { LoadLine } from './report.ts'
import { checkSurgePlan, runSurge } from './surge.ts'
import { type SteadyLine, checkSteadyPlan, runSteady } from './steady.ts'
import type { WorkPlan } from './work.ts'
import { waitForAnswers, checkProbePlan, runProbe } from './probe.ts'

const text = (fallback: string) => ({ type: 'string', default: fallback }) as const
const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    url: { type: 'string', multiple: true, default: [] },
    rate: text('100'),
    concurrency: text('16'),
    'hold-ms': text('0'),
    'work-ms': text('0'),
    'work-ms-per-kb': text('0'),
    work: text('constant'),
    bytes: text('2000'),
    'in-flight-max': text('256'),
    weights: text(''),
    'requests-per-connection': text('1'),
    pool: { type: 'string' },
    connections: text('16'),
    users: text('100'),
    'time-scale': text('1'),
    'warm-up-s': text('0'),
    'duration-s': text('30'),
    count: text('1000000000'),
    'timeout-ms': { type: 'string' },
    seed: text('1'),
    'interval-ms': text('200'),
    'message-bytes': text('64'),
    echo: text('0'),
    idle: text('0'),
    receive: text('0'),
    upload: text('0'),
    download: text('0'),
    udp: text('0'),
    'finish-ms': text('25000'),
    'bulk-bytes': text('16384'),
    'open-per-s': text('500'),
    'life-ms': text('0'),
    replace: { type: 'boolean', default: false },
    tcp: { type: 'boolean', default: false },
  },
})

const stop = new AbortController()
const abort = new AbortController()
for (const name of ['SIGTERM', 'SIGINT'] as const) {
  process.on(name, () => {
    if (stop.signal.aborted) abort.abort()
    stop.abort()
  })
}
const signals = { stop: stop.signal, abort: abort.signal }
const emit = (line: LoadLine | SteadyLine | PoissonSummary) => void process.stdout.write(`${JSON.stringify(line)}\n`)
// A reader that went away (a demo that was killed) ends the load instead of crashing it.
process.stdout.on('error', () => process.exit(1))

async function main(mode: string): Promise<number> {
  const common = {
    urls: values.url,
    durationMs: Number(values['duration-s']) * 1_000,
    timeoutMs: Number(values['timeout-ms'] ?? '5000'),
  }
  const requests = {
    ...common,
    holdMs: Number(values['hold-ms']),
    count: Number(values.count),
    seed: Number(values.seed),
  }
  const work = {
    ...common,
    // Servers that are asked for more than they can do answer late, not never.
    timeoutMs: Number(values['timeout-ms'] ?? '60000'),
    seed: requests.seed,
    weights: values.weights === '' ? [] : values.weights.split(',').map(Number),
    workMs: Number(values['work-ms']),
    workMsPerKb: Number(values['work-ms-per-kb']),
    workSpread: values.work as WorkPlan['workSpread'],
    warmUpMs: Number(values['warm-up-s']) * 1_000,
  }
  switch (mode) {
    case 'open':
      await runLoad(checkLoadPlan({ ...requests, model: { kind: mode, rate: Number(values.rate) } }), signals, emit)
      return 0
    case 'closed': {
      const model = { kind: mode, concurrency: Number(values.concurrency) } as const
      await runLoad(checkLoadPlan({ ...requests, model }), signals, emit)
      return 0
    }
    case 'get': {
      const bytes = values.bytes === 'specweb96' ? ('specweb96' as const) : Number(values.bytes)
      const plan = { ...work, bytes, rate: Number(values.rate), inFlightMax: Number(values['in-flight-max']) }
      await runGet(checkGetPlan(plan), signals, emit)
      return 0
    }
    case 'surge': {
      const plan = { ...work, users: Number(values.users), timeScale: Number(values['time-scale']) }
      await runSurge(checkSurgePlan(plan), signals, emit)
      return 0
    }
    case 'poisson': {
      const requestsPerConnection = Number(values['requests-per-connection'])
      const pool =
        values.pool === undefined
          ? undefined
          : { protocol: values.pool as PoolProtocol, connections: Number(values.connections) }
      const plan = { ...work, ...common, rate: Number(values.rate), requestsPerConnection, pool }
      emit(await runPoisson(checkPoissonPlan(plan), signals))
      return 0
    }
    case 'steady': {
      const plan = {
        ...common,
        counts: {
          echo: Number(values.echo),
          idle: Number(values.idle),
          receive: Number(values.receive),
          upload: Number(values.upload),
          download: Number(values.download),
          udp: Number(values.udp),
        },
        intervalMs: Number(values['interval-ms']),
        messageBytes: Number(values['message-bytes']),
        bulkBytes: Number(values['bulk-bytes']),
        openPerSecond: Number(values['open-per-s']),
        replace: values.replace,
        lifeMs: Number(values['life-ms']),
        finishMs: Number(values['finish-ms']),
        firstId: Number(values.seed),
      }
      await runSteady(checkSteadyPlan(plan), signals, emit)
      return 0
    }
    case 'probe': {
      const plan = { ...common, url: values.url[0] ?? '', everyMs: Number(values['interval-ms']) }
      await runProbe(checkProbePlan(plan), signals, emit)
      return 0
    }
    case 'wait':
      return (await waitForAnswers(values.url, values.tcp, common.timeoutMs, signals.stop, emit)) ? 0 : 1
    default:
      throw new LabError(
        'E_LAB_LOAD',
        `unknown mode "${mode}"`,
        'use open, closed, get, surge, poisson, steady, probe or wait',
      )
  }
}

try {
  process.exitCode = await main(positionals[0] ?? '')
} catch (error) {
  if (!(error instanceof LabError)) throw error
  console.error(`${error.code}: ${error.message}; ${error.remedy}`)
  process.exitCode = 2
}
