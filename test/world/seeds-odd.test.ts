import { seedTests } from './seeds.ts'

seedTests((seed) => seed % 2 === 1)
