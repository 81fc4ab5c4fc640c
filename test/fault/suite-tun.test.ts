/** Runs the scenarios in which the TUN datapath differs from eBPF in flow recovery or failure detection. */
import { SCENARIOS } from './scenarios.ts'
import { testFaults } from './suite.ts'

const NAMES = ['restart', 'daemon-crashes', 'worker-hangs', 'datapath-one-way', 'loss-15']
/** The others run only in `npm run test:all`. */
const MAIN = ['restart', 'daemon-crashes']

testFaults(
  'tun',
  SCENARIOS.filter(({ name }) => NAMES.includes(name)).map((one) => ({ ...one, ci: MAIN.includes(one.name) })),
)
