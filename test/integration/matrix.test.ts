/** The host matrix (matrix/suite.ts) in the mode that `dpr init` picks. */
import { describeMatrix } from './matrix/suite.ts'

describeMatrix('node-IP, WireGuard')
