/** The thread of the simulated demo. It posts its output as strings, and then the facts. */
import { parentPort, workerData } from 'node:worker_threads'
import type { ClusterOptions } from './cluster.ts'
import { runSimulated } from './simulated.ts'

const post = parentPort!.postMessage.bind(parentPort)
post(await runSimulated(workerData as ClusterOptions, post))
