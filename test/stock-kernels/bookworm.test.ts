/** A cluster on the stock kernel of Debian 12. */
import { testKernels } from './suite.ts'

testKernels('cluster', ['bookworm'])
