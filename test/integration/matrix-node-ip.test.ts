/** The host matrix (matrix/suite.ts) in node-IP mode without encryption. */
import { describeMatrix } from './matrix/suite.ts'

describeMatrix('node-IP, UDP tunnels')
