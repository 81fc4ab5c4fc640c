/** The verifier of each stock kernel accepts the eBPF programs. */
import { testKernels } from './suite.ts'

testKernels('programs', ['bullseye', 'bookworm', 'trixie'])
