/** Entry file: transparent delivery to local servers, and the request meter. */
export { Delivery } from './delivery/delivery.ts'
export { DeliveryProber, type ProbeTarget } from './delivery/prober.ts'
export { isTransparent, Route, TRANSPARENT, type Outcome, type Sample, type Variant } from './delivery/routes.ts'
export { isSharedSlot, type ServiceSlots } from './delivery/service-slots.ts'
export { atSocket, TranslationTable } from './delivery/translation-table.ts'
export { METER_MEMBERS } from './requests/layout.generated.ts'
export { RequestMeter, WAIT_MS_MAX, type ServiceReading } from './requests/request-meter.ts'
