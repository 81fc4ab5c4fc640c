/**
 * Renders the metrics defined in metrics-table.ts in the Prometheus text format. Values are read at scrape time;
 * between scrapes, only the control loop delay is recorded.
 */
import { Counter, Gauge, Histogram, Registry } from 'prom-client'
import { yieldToIo } from '../../../system/event-loop.ts'
import { LOOP_LATE, METRICS, RESPONSE_TIME, type MetricRow, type MetricSource } from './metrics-table.ts'

/**
 * Number of control loop delay samples that are buffered before they are added to the histogram. Batching saves CPU
 * time, because a separate library call for each sample would run cold code every time.
 */
const LATE_WAITING_MAX = 1_024

export class Metrics {
  readonly contentType: string
  readonly #registry = new Registry()
  readonly #source: () => MetricSource
  readonly #late: Histogram
  #lateWaiting: number[] = []
  #current: MetricSource | undefined

  constructor(source: () => MetricSource) {
    this.#source = source
    this.contentType = this.#registry.contentType
    const { name, help, buckets } = LOOP_LATE
    this.#late = new Histogram({ name, help, buckets: [...buckets], registers: [this.#registry] })
    for (const row of METRICS) this.#register(row)
  }

  /** Records how late a control loop iteration started. */
  observeLate(seconds: number): void {
    this.#lateWaiting.push(Math.max(0, seconds))
    if (this.#lateWaiting.length >= LATE_WAITING_MAX) this.#countLate()
  }

  async text(): Promise<string> {
    this.#countLate()
    const current = (this.#current = this.#source())
    // With a thousand services, these steps together would stall gossip.
    await yieldToIo()
    const text = await this.#registry.metrics()
    await yieldToIo()
    return text + responseTimeText(current.control)
  }

  #countLate(): void {
    for (const seconds of this.#lateWaiting) this.#late.observe(seconds)
    this.#lateWaiting = []
  }

  #register(row: MetricRow): void {
    const options = { name: row.name, help: row.help, labelNames: row.labels, registers: [] }
    const samples = (): [Record<string, string>, number][] =>
      row
        .read(this.#current!)
        .map(([value, ...labels]) => [Object.fromEntries(labels.map((label, i) => [row.labels[i]!, label])), value])
    if (row.type === 'gauge') {
      const gauge = new Gauge({
        ...options,
        collect() {
          this.reset()
          if (row.isOptional) this.remove({})
          for (const [labels, value] of samples()) this.set(labels, value)
        },
      })
      this.#registry.registerMetric(gauge)
    } else {
      const counter = new Counter({
        ...options,
        collect() {
          this.reset()
          for (const [labels, value] of samples()) this.inc(labels, value)
        },
      })
      this.#registry.registerMetric(counter)
    }
  }
}

/**
 * Renders the response time histogram without prom-client, which accepts only single observations and not bucket
 * counts. The label values are service names, which need no escaping.
 */
function responseTimeText({ requests }: MetricSource['control']): string {
  if (requests === undefined) return ''
  const { name, type, help } = RESPONSE_TIME
  const samples = requests.services.flatMap(({ service, histogram: { buckets, count, sumMs } }) => [
    ...requests.bucketsMs.map(
      (limitMs, i) => `${name}_bucket{service="${service}",le="${limitMs / 1_000}"} ${buckets[i]}`,
    ),
    `${name}_bucket{service="${service}",le="+Inf"} ${count}`,
    `${name}_sum{service="${service}"} ${sumMs / 1_000}`,
    `${name}_count{service="${service}"} ${count}`,
  ])
  return ['', `# HELP ${name} ${help}`, `# TYPE ${name} ${type}`, ...samples, ''].join('\n')
}
