/** The `Host` that a daemon gets on a simulated machine. */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { parseIdentity } from '../../../gossip/members/identity.ts'
import type { Host, HostGossip } from '../../../node/host/host.ts'
import type { HostResources } from '../../../node/host/process.ts'
import { simulatedForwarding } from '../datapath/forwarding.ts'
import type { Process } from '../machine/kernel.ts'
import type { SimulatedNode } from '../machine/node.ts'
import type { Stack } from '../machine/stack.ts'
import { GossipNetwork } from './gossip-network.ts'
import { simulatedInterfaces } from './interfaces.ts'
import { networkProbes } from './probes.ts'
import { simulatedProviders } from './providers.ts'
import { serverProbes } from './server-probes.ts'
import { simulatedSockets } from './sockets.ts'

/** The real probe makes three attempts of a second. */
const SEED_PROBE_MS = 3_000

/** Computing takes no virtual time and no memory. */
const RESOURCES: HostResources = {
  raisePriority: () => undefined,
  read: async () => ({ descriptors: undefined, free: [] }),
  figures: () => ({
    userSeconds: 0,
    systemSeconds: 0,
    residentBytes: 0,
    heapUsedBytes: 0,
    heapTotalBytes: 0,
    externalBytes: 0,
    startedSeconds: 0,
  }),
  memory: () => undefined,
  residentBytes: () => 0,
  trimHeap: () => undefined,
  releaseMemory: async () => undefined,
  releaseProgramPages: async () => undefined,
}

const CPU_PER_SOCKET = 0.015

export function simulatedHost(
  node: SimulatedNode,
  process: Process,
  own: Pick<Host, 'process' | 'files'> & Pick<Host['servers'], 'control'>,
): Host {
  const { stack } = node
  const forwarding = simulatedForwarding(node.filters, process)
  return {
    clock: { boottimeMs: stack.now, monotonicMs: stack.now, threadCpuMs: () => 0 },
    bootId: node.bootId,
    files: own.files,
    // The machine has one user.
    directories: {
      quarantineUntrusted: () => undefined,
      removeHalfWritten: async () => undefined,
      checkOwnership: async () => [],
    },
    interfaces: simulatedInterfaces(stack, process),
    sockets: simulatedSockets(stack),
    process: own.process,
    forwarding: {
      ...forwarding,
      choose(request) {
        if (node.verifyMs > 0) {
          const daemon = node.daemon!.process
          daemon.stall()
          stack.after(node.verifyMs, () => daemon.resume())
        }
        return forwarding.choose(request)
      },
    },
    gossip: simulatedGossip(stack, process),
    probes: {
      ...networkProbes(stack, process),
      servers: () => serverProbes(node, process),
      loadSource({ source }) {
        if (source === 'cpu') return async () => ({ value: Math.min(1, stack.tcp.sockets.size * CPU_PER_SOCKET) })
        return source === 'flows' || source === 'requests' ? undefined : refuse(`the load source ${source}`)
      },
    },
    ...simulatedProviders(stack, process),
    servers: { control: own.control, metrics: () => refuse('metrics.listen'), console: () => refuse('the console') },
    openContainerEngine: async () => node.engine.open(process),
    resources: RESOURCES,
    compression: {
      deflate: async (bytes, options) => deflateRawSync(bytes, options),
      inflate: async (bytes, options) => inflateRawSync(bytes, options),
    },
  }
}

function simulatedGossip(stack: Stack, process: Process): HostGossip {
  return {
    network: async (options) =>
      new GossipNetwork(
        { ...options, id: parseIdentity(options.privateKey).id, port: options.listen.port },
        stack,
        process,
      ),
    probeSeeds({ seeds, clusterKeys }) {
      const network = new GossipNetwork({ id: '', clusterKeys, port: 0, handshakeMs: SEED_PROBE_MS }, stack, process)
      return Promise.all(
        seeds.map(async (seed) => {
          const { failure } = await network.test(seed, SEED_PROBE_MS)
          return { seed, outcome: failure === undefined ? 'joined' : failure === 'key' ? 'refused-key' : 'unreachable' }
        }),
      )
    },
    lookup: async () => [],
    mdns: () => refuse('mDNS'),
  }
}

function refuse(what: string): never {
  throw new Error(`a simulated host does not support ${what}`)
}
