/**
 * State of `dpr top`, what it knows and what it shows: a picture of the cluster, and the pages that lie open on each other. Pure.
 */
import type {
  ClusterFlowsJson,
  ClusterHostJson,
  ClusterJson,
  ClusterTraceJson,
  HappeningJson,
  HistoryJson,
  LiveJson,
} from '../../node/api/control-api.ts'
import type { SortKey } from '../../node/api/flow-request.ts'

export interface TopPicture {
  cluster: ClusterJson
  /** Events, the oldest first. */
  events: readonly HappeningJson[]
}

/** Answer to what the daemon was asked besides. */
export type Told<Answer> = { ok: true; answer: Answer; at: number } | { ok: false; why: string }

export type FlowRow = ClusterFlowsJson['flows'][number]

export interface FlowsPageState {
  kind: 'flows'
  of: { to: string } | { client: string }
  sort: SortKey
  isReversed: boolean
  told?: Told<ClusterFlowsJson>
}

export type Page =
  | { kind: 'hosts' }
  | { kind: 'host'; id: string; name: string; told?: Told<HistoryJson> }
  | FlowsPageState
  | { kind: 'flow'; flow: FlowRow; told?: Told<ClusterTraceJson> }
  | { kind: 'events' }
  | { kind: 'addresses' }
  | { kind: 'warnings' }
  | { kind: 'help' }

export interface Opened {
  /** Number of the page: an answer for it may come after it was closed. */
  serial: number
  page: Page
  /** First row that is shown. */
  top: number
  /** Row that is chosen, and what it stands for: a host keeps the choice when the order changes. */
  at: number
  key?: string
  filter: string
}

export const SORTS = [
  'load',
  'host',
  'status',
  'requests',
  'p99',
  'capacity',
  'flows',
  'sent',
  'new',
  'packets',
] as const
export type Sort = (typeof SORTS)[number]

export interface TopState {
  latest?: TopPicture
  /** Picture that is seen. It stands still while `isPaused`. */
  shown?: TopPicture
  isPaused: boolean
  /** Reason why the daemon does not tell any more. */
  lost?: string
  /** Pages that lie open. The first one is that of all hosts; the last one is seen. */
  open: readonly Opened[]
  serials: number
  sort: Sort
  isReversed: boolean
  typing?: { what: 'filter' | 'client'; text: string }
  /** A question that waits for `y`. */
  question?: 'drain' | 'undrain'
  notice?: { text: string; style: 'good' | 'doubtful' | 'bad' }
  /** Size of the terminal. Infinity: there is none. */
  columns: number
  rows: number
}

export function beginning(columns: number, rows: number): TopState {
  return {
    isPaused: false,
    open: [{ serial: 0, page: { kind: 'hosts' }, top: 0, at: 0, filter: '' }],
    serials: 1,
    sort: 'load',
    isReversed: false,
    columns,
    rows,
  }
}

export function withLive(state: TopState, { cluster, events }: LiveJson): TopState {
  const { lost: _, ...rest } = state
  const latest = { cluster, events: events ?? state.latest?.events ?? [] }
  return { ...rest, latest, shown: state.isPaused ? (state.shown ?? latest) : latest }
}

export function pageOf({ open }: TopState): Opened {
  return open.at(-1)!
}

/** Changes the page that is seen. */
export function turned(state: TopState, change: Partial<Opened>): TopState {
  return { ...state, open: state.open.with(state.open.length - 1, { ...pageOf(state), ...change }) }
}

export function withTold(state: TopState, serial: number, told: Told<unknown>): TopState {
  const open = state.open.map((one) =>
    // A page gets only answers of its kind, since it has its own number.
    one.serial === serial ? { ...one, page: { ...one.page, told } as Page } : one,
  )
  return { ...state, open }
}

export function selfOf(picture: TopPicture | undefined): ClusterHostJson | undefined {
  return picture?.cluster.hosts.find(({ self }) => self)
}
