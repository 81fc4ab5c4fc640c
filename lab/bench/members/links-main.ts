/** Process that hosts real members on 127.0.0.1. Started by links.ts. */
import { generateIdentity } from '../../../gossip/members/identity.ts'
import { createMembership, createLibp2pNetwork } from '../../../gossip/shell.ts'
import type { Membership } from '../../../gossip/types.ts'
import { freePort } from '../../harness/free-port.ts'
import { recordOf } from '../../simulate/identities.ts'
import { serve } from '../child.ts'
import { sum } from '../statistics.ts'

const HOST = '127.0.0.1'
/** Interval at which loads change, that at which a daemon samples its own. */
const LOAD_EVERY_MS = 100

const memberships: Membership[] = []

/** Starts a member. @returns its port */
async function start(index: number, clusterKey: string, seedPort?: number): Promise<number> {
  const port = await freePort()
  const membership = await createMembership(createLibp2pNetwork, {
    privateKey: await generateIdentity(),
    clusterKey: Buffer.from(clusterKey),
    listen: { address: HOST, port },
    seeds: seedPort === undefined ? [] : [`${HOST}:${seedPort}`],
    record: recordOf(index, 0, { gossipAddress: HOST, gossipPort: port }),
    software: 'bench',
  })
  await membership.start()
  memberships.push(membership)
  let load = 0
  setInterval(() => {
    load = (load + 0.01) % 1
    membership.setLoad({ load, source: 'flows', ageMs: 0 })
  }, LOAD_EVERY_MS)
  return port
}

/** Returns the fewest links and the most connections of any member in this process, and the sums of the other figures. */
function report() {
  const all = memberships.map((membership) => membership.counters())
  return {
    fewestLinks: Math.min(...all.map(({ links }) => links)),
    connections: Math.max(...all.map(({ connections }) => connections)),
    framesSent: sum(all, ({ framesSent }) => framesSent),
    framesReceived: sum(all, ({ framesReceived }) => framesReceived),
    bytesSent: sum(all, ({ bytesSent }) => bytesSent),
    bytesReceived: sum(all, ({ bytesReceived }) => bytesReceived),
    notAlive: sum(memberships, (one) => one.members().filter(({ status }) => status !== 'alive').length),
  }
}

export type MemberHost = { start: typeof start; report: typeof report }
serve({ start, report })
