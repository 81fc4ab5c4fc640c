/** The host matrix (matrix/suite.ts) in floating-VIP mode. */
import { describeMatrix } from './matrix/suite.ts'

describeMatrix('floating VIP, by MAC')
describeMatrix('floating VIP, by tunnel')
