/** A cluster on the stock kernel of Debian 11. */
import { testKernels } from './suite.ts'

testKernels('cluster', ['bullseye'])
