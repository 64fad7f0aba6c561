// The shapes of the API's answers about work queues.

/** @import { Message, Unanswered } from './types.js' */

/**
 * @typedef {Record<
 *   'waiting' | 'inflight' | 'bytes' | 'oldest_secs' | 'dead_letters' | 'workers' | 'accepted' |
 *   'delivered' | 'failed' | 'expired' | 'dropped' | 'rejected' | 'dead_letters_dropped' |
 *   'denied', number
 * >} QueueCounts
 */

/**
 * @typedef {QueueCounts & {
 *   name: string, topic_filter: string, messages_max: number, bytes_max: number, policy: string,
 *   retention: string, attempts_max: number, retry_delay: string, ack_timeout: string,
 *   prefetch: number, nodes: Record<string, QueueCounts>, unanswered?: Unanswered[],
 * }} Queue
 */

/**
 * @typedef {Pick<Message, 'topic' | 'payload' | 'payload_encoding'> & {
 *   id: string, at: string, attempts: number, reason: string, client_id: string,
 *   payload_bytes: number,
 * }} QueueDeadLetter
 */

export {};
