/** Entry file: the datapath implementations and their eBPF programs. */
export { BypassProgram, type BypassMaps } from './kernel/bypass.ts'
export { createFallbackDecap, FALLBACK_DECAP_PRIORITY, type FallbackDecap } from './kernel/fallback.ts'
export { hasEarlyProgram } from './kernel/loader/program-info.ts'
export { Programs } from './kernel/programs.ts'
export type { KernelMaps } from './kernel/state/kernel-channel.ts'
export { UdpTunnels } from './kernel/udp-tunnels.ts'
export { WorkerDatapath } from './tun/worker-datapath.ts'
