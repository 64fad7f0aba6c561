// The shapes of the admin API's answers. Only the type checker reads this file.

/** @typedef {'viewer' | 'operator' | 'administrator'} Role */
/** @typedef {{ name: string, role: Role, map_tiles: string | null }} Caller */
/** @typedef {{ lat: number, lon: number }} LatLon */
/** @typedef {{ node_id: string, reason: string }} Unanswered */

/**
 * @template T
 * @typedef {{ items: T[], total: number, unanswered?: Unanswered[] }} List
 */

/**
 * What the router gives a page.
 * @typedef {object} Page
 * @property {HTMLElement} root
 * @property {URLSearchParams} params
 * @property {AbortSignal} signal Aborted when the operator leaves the page.
 */

/** @typedef {{ peer: string, state: 'up' | 'relayed' | 'down', rtt_ms: number | null }} Link */
/** @typedef {LatLon & { client: string }} Vehicle */

/**
 * @typedef {object} Arrival
 * @property {string} client
 * @property {string} from
 * @property {string} to
 * @property {string} began_at
 * @property {number | null} served_after_ms
 */

/**
 * The move of one log of a session.
 * @typedef {Arrival & {
 *   side: string, state: string, ended: boolean, entries: number, epoch: number, log_epoch: number,
 * }} Handover
 */

/**
 * @typedef {object} Counts
 * @property {number} clients
 * @property {number} sessions
 * @property {number} subscriptions
 * @property {number} queued
 * @property {number} forward_pending
 * @property {number} outbox_rows
 * @property {number} uplink_pending
 * @property {number} links_up
 * @property {number} links_down
 * @property {number} vehicles_total
 */

/**
 * A V2X warning.
 * @typedef {LatLon & {
 *   id: string, topic: string, cause: number | null, radius_m: number, valid_until: string,
 *   reference_time: string, station_id: number, sequence_number: number, node: string,
 *   client_id: string, signer: string | null,
 * }} Warning
 */

/** @typedef {{ received: number, sent: number, dropped: number }} Traffic */

/**
 * @typedef {Counts & Traffic & {
 *   at_ms: number, links: Link[], vehicles: Vehicle[], handovers: Arrival[], warnings: string[],
 *   hazards?: Warning[],
 * }} Status
 */

/**
 * @typedef {object} MeshNode
 * @property {string} node_id
 * @property {'rsu' | 'regional' | 'cloud' | null} role
 * @property {string | null} region
 * @property {LatLon | null} position
 * @property {'alive' | 'suspect' | 'down' | 'left'} state
 * @property {boolean} draining
 * @property {string | null} error
 * @property {Status | null} status
 * @property {boolean} [isMissing] The mesh owns it, and it is no member.
 */

/** @typedef {{ at_ms: number, node_id: string, nodes: MeshNode[] }} Overview */

/**
 * @typedef {object} NodeInfo
 * @property {string} node_id
 * @property {string[]} listeners
 * @property {string | null} mesh_addr
 * @property {string} version
 * @property {number} shards
 * @property {string} started_at
 */

/**
 * @typedef {object} Member
 * @property {string} node_id
 * @property {string} state
 * @property {boolean} is_self
 * @property {string | null} mesh_addr
 * @property {boolean} linked
 * @property {Record<string, string | null>} via
 * @property {number} forward_pending
 * @property {{ kind: string, rtt_ms: number, sent_packets: number, lost_packets: number }[]} links
 */

/**
 * @typedef {object} Client
 * @property {string} client `ID` or `principal/ID`.
 * @property {string} [realm]
 * @property {string} node
 * @property {string} peer
 * @property {string} listener
 * @property {number} protocol_version
 * @property {number} keep_alive_secs
 * @property {boolean} clean_start
 * @property {string} connected_at
 * @property {LatLon | null} position
 */

/**
 * @typedef {object} Session
 * @property {string} client
 * @property {string} [realm]
 * @property {string} owner
 * @property {string} state
 * @property {number} epoch
 * @property {number | null} session_expiry_secs
 * @property {number} subscriptions
 * @property {number} queued
 * @property {number} inflight
 */

/**
 * @typedef {object} FoundSession
 * @property {string} client
 * @property {{ node: string, state: string } | null} owner
 * @property {string[]} subscriptions
 * @property {Session[]} here
 * @property {{ node: string, behind: number } | null} copy
 */

/**
 * @typedef {object} Subscription
 * @property {string} client
 * @property {string} [realm]
 * @property {string} node
 * @property {string} filter
 * @property {number | null} qos
 */

/**
 * @typedef {object} Packet
 * @property {string} node
 * @property {number} seq
 * @property {number} at_ms
 * @property {'in' | 'out'} direction
 * @property {string} packet
 * @property {string} summary
 */

/**
 * @typedef {object} Message
 * @property {string} topic
 * @property {string | null} payload
 * @property {'plain' | 'base64'} payload_encoding
 * @property {number} qos
 * @property {boolean} [retain]
 * @property {Record<string, unknown>} [properties]
 */

/** @typedef {Message & { payload_bytes: number, published_at: string, node: string }} Retained */

/**
 * @typedef {object} Books
 * @property {{ accepted: number, recovered: number, imported: number, total: number }} opened
 * @property {{
 *   delivered: number, expired: number, handed_over: number, discarded: number,
 *   redelivered: number, had_already: number, total: number, dropped: Record<string, number>,
 * }} settled
 * @property {number} held
 * @property {number} held_bytes
 * @property {number} balance
 */

/**
 * @typedef {{ client: string, node: string, state: string, messages: number, bytes: number }} Holder
 */

/**
 * @typedef {Books & {
 *   classes: Record<string, Books>,
 *   holders: { by_messages: Holder[] },
 *   waiting: Record<`${'forward' | 'uplink' | 'delayed' | 'in_transit'}_messages`, number>,
 *   imbalance?: number | null,
 *   nodes?: { node_id: string, imbalance: number | null }[],
 *   unanswered?: Unanswered[],
 * }} Ledger
 */

/** @typedef {{ user_id: string, has_password: boolean, is_superuser: boolean, roles: string[] }} User */
/** @typedef {Record<string, unknown> & { permission: string, action: string }} AclRule */
/** @typedef {{ subject: string, rules: AclRule[] }} Acl */

/**
 * @typedef {{ as: string, who: string, realm?: string, by: string, reason: string, at: string, until: string | null }} Ban
 */

/** @typedef {Record<string, unknown> & { type: string }} Action */

/**
 * A rule that does not compile has no statement, and one that does not run has no counts.
 * @typedef {object} Rule
 * @property {string} id
 * @property {'running' | 'off' | 'invalid'} state
 * @property {'replicated' | 'configuration'} source
 * @property {string | null} last_error
 * @property {string} [sql]
 * @property {Action[]} [actions]
 * @property {boolean} [enable]
 * @property {string} [description]
 * @property {string[]} [roles]
 * @property {string[]} [regions]
 * @property {number} [matched]
 * @property {number} [passed]
 * @property {number} [failed]
 * @property {number} [actions_failed]
 */

/**
 * @typedef {object} FunctionSpec
 * @property {string[]} on
 * @property {number | null} every_ms
 * @property {string[]} publish
 * @property {string[]} sinks
 * @property {string[]} roles
 * @property {string[]} regions
 * @property {string} config
 */

/**
 * @typedef {object} FunctionAtNode
 * @property {string} name
 * @property {string} node
 * @property {number} version
 * @property {number} versions How many are kept.
 * @property {string} hash
 * @property {number} bytes
 * @property {string} deployed_at
 * @property {FunctionSpec} spec
 * @property {'idle' | 'running' | 'off' | 'waiting' | 'suspended' | 'invalid'} state
 * @property {number} calls
 * @property {number} failed
 * @property {number} dropped
 * @property {number} denied
 * @property {number} outputs
 * @property {number} queued
 * @property {number} state_bytes
 * @property {string | null} last_error
 */

/** @typedef {{ at: string, node: string, level: 'info' | 'error', text: string }} FunctionLogLine */

/**
 * @typedef {object} Sink
 * @property {string} name
 * @property {string} type
 * @property {string | null} error
 * @property {number} lag
 * @property {number} rows
 * @property {number} rejected
 * @property {number} failures
 */

/**
 * @typedef {object} Backlog
 * @property {string} destination
 * @property {number} rows
 * @property {number} bytes
 * @property {number} dropped
 * @property {number} rejected
 * @property {string | null} error
 */

/**
 * @typedef {object} DeadLetter
 * @property {string} destination
 * @property {number | string} id
 * @property {string} reason
 * @property {string | null} made_at
 * @property {unknown} row
 */

/** @typedef {{ percent: number, fetched_bytes: number }} FileCopy */

/**
 * @typedef {{
 *   sha256: string, name: string, bytes: number, origin: string, added_at: string,
 *   prefetch: string[], nodes: Record<string, FileCopy>, unanswered?: Unanswered[],
 * }} MeshFile
 */

export {};
