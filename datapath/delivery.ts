/** Entry file: transparent delivery to local servers, and the request meter. */
export { Delivery } from './delivery/delivery.ts'
export { DeliveryProber, type ProbeTarget } from './delivery/prober.ts'
export { isTransparent, Route, TRANSPARENT, type Outcome, type Sample, type Variant } from './delivery/routes.ts'
export { atSocket, TranslationTable } from './delivery/translation-table.ts'
export { METER_MEMBERS } from './requests/layout.ts'
export {
  METER_SLOTS,
  RequestMeter,
  WAIT_MS_MAX,
  type MeterSlot,
  type ServiceReading,
} from './requests/request-meter.ts'
