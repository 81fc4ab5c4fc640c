/** Completes the Linux host with the parts that take long to load, such as libp2p and the HTTP servers. */
import { probeSeeds } from '../../../gossip/links/seeds.ts'
import { createLibp2pNetwork } from '../../../gossip/shell.ts'
import { EngineClient } from '../containers/client.ts'
import { openProvider as openDns } from '../dns/open.ts'
import { openProvider as openFloatingIps } from '../floating-ips/open.ts'
import type { EarlyHost, Host } from '../host.ts'
import { createConsoleListener } from '../http/console-listener.ts'
import { createControlServer } from '../http/control-server.ts'
import { createMetricsServer } from '../http/metrics-server.ts'
import { Mdns } from '../mdns/mdns.ts'
import { runProgram } from '../process/hook-program.ts'
import { loadNftTools } from './access-table.ts'
import { linuxCompression } from './compression.ts'
import { lookupName } from './name-lookup.ts'
import { linuxProbes } from './probes.ts'
import { linuxResources } from './resources.ts'
import { linuxFacts } from './facts.ts'

await loadNftTools()

export function linuxHost(early: EarlyHost): Host {
  return {
    ...early,
    facts: linuxFacts,
    gossip: { network: createLibp2pNetwork, probeSeeds, lookup: lookupName, mdns: (options) => new Mdns(options) },
    probes: linuxProbes,
    runProgram,
    openContainerEngine: async (socket) => new EngineClient({ socket }),
    providers: { floatingIps: openFloatingIps, dns: openDns },
    servers: { control: createControlServer, metrics: createMetricsServer, console: createConsoleListener },
    resources: linuxResources,
    compression: linuxCompression,
  }
}
