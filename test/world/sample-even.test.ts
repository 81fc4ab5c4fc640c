import { sampleTests } from './sample.ts'

sampleTests((index) => index % 2 === 0)
