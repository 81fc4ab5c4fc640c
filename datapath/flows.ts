/** Entry file: flow queries, flow tracing, flow handoff and socket lists. Pure. */
export { RESETS_PER_SECOND } from './rules/dead-flows.ts'
export { ENDED_WORDS, type EndedFlows } from './rules/ended-flows.ts'
export { ABSENT_MS, LOOKUP_TIMEOUT_MS, lookupsPerSecond } from './rules/flow-misses.ts'
export { connectionAt, pagesOf, type FlowFilter, type FlowPage } from './rules/flow-query.ts'
export { FLOW_STATES } from './rules/flow-states.ts'
export {
  isSameFlow,
  type FlowTrace,
  type FlowTuple,
  type TracedMember,
  type TracedPacket,
  type TracedVerdict,
} from './rules/flow-trace.ts'
export {
  clientOf,
  createHandoffFlows,
  FLOW_IS_HERE,
  FLOW_OPENS_HERE,
  FLOW_WAS_HERE,
  handoffFlowsAt,
  portsOf,
  publishedOf,
  sliceHandoffFlows,
  TUPLE_WORDS,
  tupleCount,
  tuplesAt,
  type FlowSequences,
  type FlowTransfer,
  type FlowTuples,
  type HandoffFlows,
  type MemberNumber,
} from './rules/handoff-flows.ts'
export {
  SOCKET_STATE_NAMES,
  SocketScope,
  TCP_FIN_WAIT1,
  TCP_FIN_WAIT2,
  type LocalSockets,
} from './rules/local-sockets.ts'
export { ID_WORDS } from './rules/quic-ids.ts'
export { STRAY_WINDOW } from './rules/tcp-flows.ts'
export { SESSION_AGE_MS_MAX, TIME_WORDS } from './rules/udp-session-times.ts'
