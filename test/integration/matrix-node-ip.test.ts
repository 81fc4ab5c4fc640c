/** The host set-up matrix (matrix/suite.ts) in the other variants of node-IP mode. */
import { describeMatrix } from './matrix/suite.ts'

describeMatrix('node-IP, WireGuard', 'tun')
describeMatrix('node-IP, UDP tunnels', 'bpf')
describeMatrix('node-IP, UDP tunnels', 'tun')
