/** The host set-up matrix (matrix/suite.ts) in floating-VIP mode. */
import { describeMatrix } from './matrix/suite.ts'

describeMatrix('floating VIP, by MAC', 'bpf')
describeMatrix('floating VIP, by tunnel', 'tun')
