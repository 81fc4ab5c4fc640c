/** Runs the planned maintenance and host fault scenarios. */
import { HOST_SCENARIOS } from './scenarios-hosts.ts'
import { PLANNED_SCENARIOS } from './scenarios-planned.ts'
import { testFaults } from './suite.ts'

testFaults('bpf', [...PLANNED_SCENARIOS, ...HOST_SCENARIOS])
