/** The host matrix (matrix/suite.ts) with a floating IP that arrives at an anchor. */
import { describeMatrix } from './matrix/suite.ts'

describeMatrix('floating IP')
