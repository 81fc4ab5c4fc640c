/** Entry of a worker thread: one simulation after the other, as they are sent. */
import { parentPort } from 'node:worker_threads'
import { simulateFlows } from './flow-simulation.ts'
import { type Job, requestSpecOf } from './plan.ts'
import { simulateRequests } from './request-simulation.ts'

parentPort!.on('message', (job: Job) => {
  if ('scenario' in job) parentPort!.postMessage(simulateRequests(requestSpecOf(job)))
  else void simulateFlows(job).then((result) => parentPort!.postMessage(result))
})
