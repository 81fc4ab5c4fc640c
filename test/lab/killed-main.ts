/** Creates a lab with the given name, reports that it is ready, and waits to be killed. */
import { labUp } from '../../lab/up.ts'
import './reaper.ts'

await labUp({ name: process.argv[2]!, segments: 1, hostsPerSegment: 1, daemons: false })
console.log('up')
setInterval(() => undefined, 1_000)
