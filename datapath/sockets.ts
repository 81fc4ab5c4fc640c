/** Entry file: the host's sockets, listeners and conntrack entries, and probes of local servers and clients. */
export { ClientProber, type ProbedConnection } from './linux/client-prober.ts'
export { Conntrack } from './linux/conntrack.ts'
export { Listeners, ListenerTable } from './linux/listeners.ts'
export { SockDiag } from './linux/sock-diag.ts'
export { SocketReader, type SocketCounters, type SocketSource } from './linux/socket-reader.ts'
export { readTranslations, type Translations } from './linux/translations.ts'
export { HairpinDevice, type HairpinAddresses } from './tun/hairpin-device.ts'
