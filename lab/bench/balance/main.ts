/** Worker thread entry point. Runs the requested simulations one at a time. */
import { parentPort } from 'node:worker_threads'
import { simulateFlows } from './flow-simulation.ts'
import { type Job, requestSpecOf } from './plan.ts'
import { simulateRequests } from './request-simulation.ts'

parentPort!.on('message', (job: Job) => {
  if ('scenario' in job) parentPort!.postMessage(simulateRequests(requestSpecOf(job)))
  else void simulateFlows(job).then((result) => parentPort!.postMessage(result))
})
