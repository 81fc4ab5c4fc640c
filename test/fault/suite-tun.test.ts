/** Runs the scenarios in which the TUN datapath differs from eBPF in flow recovery or failure detection. */
import { SCENARIOS } from './scenarios.ts'
import { testFaults } from './suite.ts'

const NAMES = ['restart', 'daemon-crashes', 'worker-hangs', 'datapath-one-way', 'loss-15']
/** CI runs the others only with eBPF. */
const IN_CI = ['restart', 'daemon-crashes']

testFaults(
  'tun',
  SCENARIOS.filter(({ name }) => NAMES.includes(name)).map((one) => ({ ...one, ci: IN_CI.includes(one.name) })),
)
