/**
 * Renders the metrics defined in metrics-table.ts in the Prometheus text format, and serves them over TCP for remote
 * scrapers. The control socket serves them too. Values are read at scrape time; between scrapes, only the control loop
 * delay is recorded.
 */
import { createServer, type ServerResponse } from 'node:http'
import { Counter, Gauge, Histogram, Registry } from 'prom-client'
import { readEndpoint } from '../../../gossip/endpoint.ts'
import { limitConnections, listening } from '../../host/tcp-server.ts'
import {
  LOOP_LATE,
  METRICS,
  RESPONSE_TIME,
  type MetricRow,
  type MetricSource,
  type ProcessFigures,
} from './metrics-table.ts'

const MICROSECONDS = 1e-6
/**
 * Number of control loop delay samples that are buffered before they are added to the histogram. Batching saves CPU
 * time, because a separate library call for each sample would run cold code every time.
 */
const LATE_WAITING_MAX = 1_024

const CONNECTIONS_MAX = 16
const REQUEST_MS_MAX = 5_000
const IDLE_MS_MAX = 5_000
const HEADER_BYTES_MAX = 8_192
/** How long the rendered text is cached. Rendering takes several milliseconds in a large cluster. */
const CACHE_MS = 500

const PORT_IN_USE_REMEDY =
  'change the port in metrics.listen, or remove the key (the control socket also serves metrics)'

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
    return (await this.#registry.metrics()) + responseTimeText(current.control)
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

export function processFigures(): ProcessFigures {
  const { user, system } = process.cpuUsage()
  const { rss, heapUsed, heapTotal, external } = process.memoryUsage()
  return {
    userSeconds: user * MICROSECONDS,
    systemSeconds: system * MICROSECONDS,
    residentBytes: rss,
    heapUsedBytes: heapUsed,
    heapTotalBytes: heapTotal,
    externalBytes: external,
    startedSeconds: performance.timeOrigin / 1_000,
  }
}

export interface MetricsServer {
  /** @throws NodeError E_METRICS_LISTEN */
  start(): Promise<void>
  /** Idempotent. */
  stop(): Promise<void>
}

export interface MetricsText {
  contentType: string
  text(): Promise<string>
}

/**
 * Serves only `GET /metrics` over TCP, without authentication. Limits on connections, sizes and times keep a
 * misbehaving scraper from affecting the daemon or other scrapers.
 * @param listen address and port in the format of `endpointText`
 */
export function createMetricsServer(listen: string, metrics: MetricsText): MetricsServer {
  const { address: host, port } = readEndpoint(listen)!
  const fresh = cached(() => metrics.text())
  const server = createServer(
    {
      requestTimeout: REQUEST_MS_MAX,
      headersTimeout: REQUEST_MS_MAX,
      keepAliveTimeout: IDLE_MS_MAX,
      connectionsCheckingInterval: IDLE_MS_MAX,
      maxHeaderSize: HEADER_BYTES_MAX,
    },
    (request, response) => {
      const path = request.url?.split('?', 1)[0]
      if (path !== '/metrics') return refuse(response, 404, 'not found; use /metrics')
      if (request.method !== 'GET' && request.method !== 'HEAD') return refuse(response, 405, 'only GET is supported')
      fresh().then(
        (text) => response.writeHead(200, { 'content-type': metrics.contentType }).end(text),
        () => refuse(response, 500, 'internal error'),
      )
    },
  )
  // The Node.js request timeouts do not close a connection whose client never reads the response.
  server.setTimeout(IDLE_MS_MAX)
  limitConnections(server, CONNECTIONS_MAX)
  return {
    start: () =>
      listening(server, {
        host,
        port,
        code: 'E_METRICS_LISTEN',
        what: 'metrics',
        retreat: PORT_IN_USE_REMEDY,
      }),
    stop: () =>
      new Promise((resolve) => {
        server.close(() => resolve())
        server.closeAllConnections()
      }),
  }
}

function refuse(response: ServerResponse, statusCode: number, text: string): void {
  response.writeHead(statusCode, { 'content-type': 'text/plain', connection: 'close' }).end(`${text}\n`)
}

function cached(read: () => Promise<string>): () => Promise<string> {
  let text: Promise<string> | undefined
  let readMs = -Infinity
  return () => {
    const nowMs = performance.now()
    if (text === undefined || nowMs - readMs > CACHE_MS) {
      text = read()
      readMs = nowMs
    }
    return text
  }
}
