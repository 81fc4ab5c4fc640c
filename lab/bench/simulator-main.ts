/** Runs the membership and placement simulations of `simulateAll`. */
import { simulateFlows } from './balance/flow-simulation.ts'
import { type RequestJob, requestSpecOf } from './balance/plan.ts'
import { simulateRequests } from './balance/request-simulation.ts'
import { serve } from './child.ts'
import { simulate } from '../simulate/simulate.ts'

const requests = (job: RequestJob) => simulateRequests(requestSpecOf(job))
const simulator = { membership: simulate, flows: simulateFlows, requests }
export type Simulator = typeof simulator
serve(simulator)
