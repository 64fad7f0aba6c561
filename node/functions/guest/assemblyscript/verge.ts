// The interface of a Verge function, version 1. docs/develop/functions.md describes it.

export const ABSENT: i32 = -1;
export const DENIED: i32 = -2;
export const INVALID: i32 = -3;
export const FULL: i32 = -4;

export const QOS_1: u32 = 1;
export const QOS_2: u32 = 2;
export const RETAIN: u32 = 4;

export enum Field { Trigger, Topic, Payload, ClientId, Node, Config, Principal, Realm }

/** The common fields of a V2X message. An unavailable field is NaN. */
export class V2x {
  messageId: f64;
  stationId: f64;
  time: f64;
  lat: f64;
  lon: f64;
  speed: f64;
  heading: f64;
  cause: f64;
  stationType: f64;
  originatingStationId: f64;
  sequenceNumber: f64;
  /** 0 for a cancellation, 1 for a negation. */
  termination: f64;
  subCause: f64;
}

export function bytes(field: Field): ArrayBuffer {
  const value = new ArrayBuffer(hostGet(field, null, 0));
  hostGet(field, value, value.byteLength);
  return value;
}

export function text(field: Field): string {
  return String.UTF8.decode(bytes(field));
}

/** Decodes the payload, if it is a V2X message. */
export function v2x(): V2x | null {
  const message = new V2x();
  return hostV2x(message, offsetof<V2x>()) < 0 ? null : message;
}

/** Publishes once the call has succeeded. Returns 0, DENIED or INVALID. */
export function publish(topic: string, payload: ArrayBuffer, flags: u32 = 0): i32 {
  const name = String.UTF8.encode(topic);
  return hostPublish(name, name.byteLength, payload, payload.byteLength, flags);
}

/** Writes a JSON object to a sink once the call has succeeded. Returns as publish() does. */
export function sink(to: string, json: string): i32 {
  const name = String.UTF8.encode(to);
  const row = String.UTF8.encode(json);
  return hostSink(name, name.byteLength, row, row.byteLength);
}

export function kvGet(key: string): ArrayBuffer | null {
  const name = String.UTF8.encode(key);
  const length = hostKvGet(name, name.byteLength, null, 0);
  if (length < 0) return null;
  const value = new ArrayBuffer(length);
  hostKvGet(name, name.byteLength, value, length);
  return value;
}

/** With a TTL of 0 the entry does not expire. Returns 0, INVALID or FULL. */
export function kvSet(key: string, value: ArrayBuffer, ttlSecs: u32 = 0, durable: bool = false): i32 {
  const name = String.UTF8.encode(key);
  return durable
    ? hostKvSetDurable(name, name.byteLength, value, value.byteLength, ttlSecs)
    : hostKvSet(name, name.byteLength, value, value.byteLength, ttlSecs);
}

export function kvDelete(key: string): void {
  const name = String.UTF8.encode(key);
  hostKvDelete(name, name.byteLength);
}

// An object is passed as the address of its content.
@external("verge_v1", "get")
declare function hostGet(field: Field, to: ArrayBuffer | null, room: i32): i32;
@external("verge_v1", "v2x_fields")
declare function hostV2x(to: V2x, room: usize): i32;
@external("verge_v1", "publish")
declare function hostPublish(topic: ArrayBuffer, topicLen: i32, payload: ArrayBuffer, len: i32, flags: u32): i32;
@external("verge_v1", "sink")
declare function hostSink(name: ArrayBuffer, nameLen: i32, json: ArrayBuffer, len: i32): i32;
@external("verge_v1", "kv_get")
declare function hostKvGet(key: ArrayBuffer, keyLen: i32, to: ArrayBuffer | null, room: i32): i32;
@external("verge_v1", "kv_set")
declare function hostKvSet(key: ArrayBuffer, keyLen: i32, value: ArrayBuffer, len: i32, ttl: u32): i32;
@external("verge_v1", "kv_set_durable")
declare function hostKvSetDurable(key: ArrayBuffer, keyLen: i32, value: ArrayBuffer, len: i32, ttl: u32): i32;
@external("verge_v1", "kv_delete")
declare function hostKvDelete(key: ArrayBuffer, keyLen: i32): void;
