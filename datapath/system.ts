/** Entry file: system calls, commands, and reading the host's interfaces, routes and settings. */
export { createCommands, systemPath, type Commands } from './linux/command.ts'
export { isLroEnabled } from './linux/ethtool.ts'
export { deleteDevices, listLinks, listRoutes, readDevice, type ListedRoute } from './linux/ip.ts'
export {
  AF_UNIX,
  boottimeMs,
  close,
  connect,
  monotonicMs,
  MSG_DONTWAIT,
  NativeMemory,
  send,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  socket,
  threadCpuMs,
  trimHeap,
} from './linux/libc.ts'
export {
  addIpv6Addresses,
  LinkTable,
  readIpv6Addresses,
  ROUTE_PROTOCOL,
  type KernelAddress,
  type KernelLink,
} from './linux/links.ts'
export { nftGeneration } from './linux/nft-generation.ts'
export { readTextOr } from './linux/optional-file.ts'
export {
  checkCapabilities,
  checkHost,
  checkTunDevice,
  missingCapabilities,
  readOwnStatus,
  type Capability,
} from './linux/preflight.ts'
export { releaseProgramPages } from './linux/program-pages.ts'
export { hasStrictReversePath } from './linux/reverse-path.ts'
export { gatewaysOf, macsOf, neighboursOf, readIpv6Routes, routeTo } from './linux/routes.ts'
export { checkIpv6, readSysctl } from './linux/sysctl.ts'
export { BYPASS_PREFERENCE, isOurs, parseFilters, PREFERENCES } from './linux/tc.ts'
