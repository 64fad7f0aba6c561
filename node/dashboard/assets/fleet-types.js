// The shapes of the answers about the fleet. Only the type checker reads this file.

/** @typedef {{ alarm: string, message: string }} Alarm */
/** @typedef {Alarm & { node_id: string }} NodeAlarm */

/**
 * @typedef {object} NodeStatus
 * @property {string} version
 * @property {number} at_ms
 * @property {string} config_hash
 * @property {number} config_revision
 * @property {'applied' | 'waiting' | 'restarting' | 'failed' | 'local'} config_state
 * @property {string | null} certificate_expires_at
 * @property {number} cpu_percent
 * @property {number} memory_bytes
 * @property {number} memory_max_bytes
 * @property {number} disk_free_bytes
 * @property {number} disk_size_bytes
 * @property {number} backlog
 * @property {Alarm[]} alarms
 */

/**
 * @typedef {object} FleetNode
 * @property {string} node_id
 * @property {number | null} clock_offset_ms
 * @property {NodeStatus | null} status
 * @property {string | null} error
 */

/**
 * @typedef {object} Grant
 * @property {string} role
 * @property {string} region
 * @property {string | null} area
 * @property {string[]} hosts
 * @property {string[]} publish
 */

/**
 * @typedef {object} NodeGrant
 * @property {string} node_id
 * @property {Grant} grant
 * @property {string[]} draining
 * @property {string[]} draining_areas
 * @property {string[]} draining_regions
 */

/** @typedef {{ node_id: string, state: 'unused' | 'used' | 'expired', expires_at: string }} Token */

/** @typedef {{ target: string, key: string, value: string | null }} Edit */
/** @typedef {{ revision: number, by: string, at: string, edits: Edit[] }} Revision */
/** @typedef {{ restarted: number, restarting: string[], stopped: string | null }} Rollout */
/** @typedef {{ revision: number | null, values: Edit[], rollout: Rollout }} Configuration */

/**
 * @typedef {object} Preview
 * @property {string[]} reloads
 * @property {string[]} restarts
 * @property {string[]} overridden
 * @property {string | null} error
 */

/**
 * @typedef {object} AuditEntry
 * @property {string} at
 * @property {string} caller
 * @property {string} peer
 * @property {string} method
 * @property {string} path
 * @property {string} [subject]
 * @property {number} status
 */

export {};
