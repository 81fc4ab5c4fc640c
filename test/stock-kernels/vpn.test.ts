/** Node-IP mode on the WireGuard of the stock kernels. */
import { testKernels } from './suite.ts'

testKernels('vpn', ['bullseye', 'bookworm', 'trixie'])
