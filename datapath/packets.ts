/** Entry file: protocol numbers, header sizes and the keyed hash. Pure. */
export { mayBeClientOf, PROTOCOL_TCP, PROTOCOL_UDP } from './packet/ip-view.ts'
export { OUTER_HEADER_BYTES } from './packet/ipip.ts'
export { IPV6_MTU_MIN } from './packet/segment.ts'
export { sipHashBytes, sipHashHigh, sipKey } from './packet/siphash.ts'
