// The shapes of the answers about the fleet. Only the type checker reads this file.

/** @import { MeshNode } from './types.js' */

/** @typedef {{ alarm: string, message: string }} Alarm */
/** @typedef {Alarm & { node_id: string }} NodeAlarm */
/** @typedef {NodeAlarm & { seen_by: string, began_at: string, ended_at: string | null }} PastAlarm */

/**
 * @typedef {object} Program
 * @property {string} commit
 * @property {string[]} features
 * @property {string} architecture
 * @property {string | null} sha256 Only of one that has come through the mesh.
 * @property {'current' | 'waiting' | 'fetching' | 'restarting' | 'failed' | 'off'} state
 */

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
 * @property {Program | null} [program] Earlier releases say only their version.
 * @property {string | null} [ca] The authority that has signed its mesh certificate.
 * @property {Alarm[]} alarms
 */

/**
 * @typedef {object} FleetNode
 * @property {string} node_id
 * @property {MeshNode['role']} role
 * @property {string | null} region
 * @property {number | null} clock_offset_ms
 * @property {NodeStatus | null} status
 * @property {string | null} error
 * @property {Unit | null} [unit] A leaf has no records.
 */

/**
 * @typedef {'invited' | 'pending' | 'enrolled' | 'active' | 'draining' | 'down' | 'revoked'
 *   | 'retired'} UnitState
 */

/**
 * @typedef {object} Unit
 * @property {string} node_id
 * @property {UnitState} state
 * @property {string | null} role
 * @property {string | null} region
 * @property {string | null} key
 * @property {string | null} ca
 * @property {TokenState | null} token
 * @property {string | null} enrolled_at
 * @property {string | null} applied_from
 * @property {string | null} last_contact
 * @property {Record<string, number>} holds
 */

/**
 * @typedef {object} Drain
 * @property {number} connected
 * @property {number} sessions
 * @property {boolean} alone
 * @property {boolean} stranded
 * @property {{ total: number }} held
 */

/** @typedef {{ step: 'draining' | 'leaving' | 'retired', drain: Drain | null }} Retirement */

/**
 * @typedef {object} Grant
 * @property {string} role
 * @property {string} region
 * @property {string | null} area
 * @property {string[]} hosts
 * @property {string[]} publish
 * @property {string[]} [subscribe]
 */

/**
 * @typedef {object} NodeGrant
 * @property {string} node_id
 * @property {Grant} grant
 * @property {boolean} has_permits
 * @property {string[]} draining
 * @property {string[]} draining_areas
 * @property {string[]} draining_regions
 */

/** @typedef {'unused' | 'used' | 'expired' | 'invalid'} TokenState */

/**
 * @typedef {object} Token
 * @property {string} node_id The unit's name, or the start of those of a batch.
 * @property {TokenState} state
 * @property {string} expires_at
 * @property {number | null} [count] Only of a batch.
 * @property {number | null} [used] The same.
 */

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
