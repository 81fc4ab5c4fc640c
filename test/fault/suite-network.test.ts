/** Runs the network fault and edge case scenarios. */
import { NETWORK_SCENARIOS } from './scenarios-network.ts'
import { ODD_SCENARIOS } from './scenarios-odd.ts'
import { testFaults } from './suite.ts'

testFaults('bpf', [...NETWORK_SCENARIOS, ...ODD_SCENARIOS])
