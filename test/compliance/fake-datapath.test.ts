import { datapathCompliance } from './datapath-suite.ts'
import { FakeDatapath } from './fake-datapath.ts'

datapathCompliance('fake', () => new FakeDatapath())
