/** A cluster on the stock kernel of Debian 13. */
import { testKernels } from './suite.ts'

testKernels('cluster', ['trixie'])
