/** UI state of `dpr top`: the latest cluster state and the stack of open pages. Does no I/O. */
import type {
  ClusterFlowsJson,
  ClusterHostJson,
  ClusterJson,
  ClusterTraceJson,
  MergedEventJson,
  HistoryJson,
  LiveJson,
} from '../../node/base/schema/cluster-api.ts'
import type { SortKey } from '../../node/interfaces/api/flow-request.ts'
import { MAIN_COLUMNS } from '../../node/interfaces/display/columns.ts'
import { unpackServices } from '../../node/interfaces/display/packed-services.ts'

export interface TopData {
  cluster: ClusterJson
  /** Events, oldest first. */
  events: readonly MergedEventJson[]
}

/** Result of a request that a page sent to the daemon, such as a flow query. */
export type PageResponse<Answer> = { ok: true; answer: Answer; at: number } | { ok: false; why: string }

export type FlowRow = ClusterFlowsJson['flows'][number]

export interface FlowsPageState {
  kind: 'flows'
  of: { to: string } | { client: string }
  sort: SortKey
  isReversed: boolean
  told?: PageResponse<ClusterFlowsJson>
}

export type Page =
  | { kind: 'hosts' }
  | { kind: 'host'; id: string; name: string; told?: PageResponse<HistoryJson> }
  | { kind: 'services' }
  | { kind: 'service'; name: string }
  | FlowsPageState
  | { kind: 'flow'; flow: FlowRow; told?: PageResponse<ClusterTraceJson> }
  | { kind: 'events' }
  | { kind: 'addresses' }
  | { kind: 'warnings' }
  | { kind: 'help' }

export interface Opened {
  /**
   * Unique number of the page. Responses are matched to pages by this number, because a page may be closed before its
   * response arrives.
   */
  serial: number
  page: Page
  /** Index of the first visible row. */
  top: number
  /** Index of the selected row. `key` identifies the row, so that the selection follows it when the order changes. */
  at: number
  key?: string
  filter: string
}

export type Sort = (typeof MAIN_COLUMNS)[number]

/** Sort keys in the order in which `s` cycles through them. */
export const SORTS: readonly Sort[] = ['load', ...MAIN_COLUMNS.filter((name) => name !== 'load' && name !== 'p50')]

export interface TopState {
  latest?: TopData
  /** The cluster state on screen. It is frozen while `isPaused` is set. */
  shown?: TopData
  isPaused: boolean
  /** Why the connection to the daemon was lost, if it was. */
  lost?: string
  /** Page stack. The first page is the node list, and the last one is visible. */
  open: readonly Opened[]
  serials: number
  sort: Sort
  isReversed: boolean
  typing?: { what: 'filter' | 'client'; text: string }
  /** The action that is waiting for confirmation. */
  question?: 'drain' | 'undrain'
  notice?: { text: string; style: 'good' | 'warning' | 'bad' }
  /** Terminal size; Infinity if the output is not a terminal. */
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
  const latest = { cluster: unpackServices(cluster), events: events ?? state.latest?.events ?? [] }
  return { ...rest, latest, shown: state.isPaused ? (state.shown ?? latest) : latest }
}

export function pageOf({ open }: TopState): Opened {
  return open.at(-1)!
}

/** Updates the visible page. */
export function updatePage(state: TopState, change: Partial<Opened>): TopState {
  return { ...state, open: state.open.with(state.open.length - 1, { ...pageOf(state), ...change }) }
}

export function withResponse(state: TopState, serial: number, response: PageResponse<unknown>): TopState {
  const open = state.open.map((one) =>
    // The cast is safe: a matching serial number means that this page sent the request.
    one.serial === serial ? { ...one, page: { ...one.page, told: response } as Page } : one,
  )
  return { ...state, open }
}

export function selfOf(clusterState: TopData | undefined): ClusterHostJson | undefined {
  return clusterState?.cluster.hosts.find(({ self }) => self)
}
