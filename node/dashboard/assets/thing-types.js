// The shapes of the API's answers about shadows and jobs.

/**
 * @typedef {{
 *   thing: string, name: string, version: number, updated_at: string, has_delta: boolean,
 * }} Shadow
 */

/**
 * @typedef {{
 *   job: string, thing: string, status: string, details: Record<string, string>,
 *   started_at: string | null, updated_at: string,
 * }} Execution
 */

/** @typedef {{ shadows: Shadow[], executions: Execution[] }} Thing */

/**
 * @typedef {{
 *   id: string, status: string, created_at: string, role: string | null, mountpoint: string,
 *   file: string | null, percent: number, stop_percent: number | null, stop_after: number,
 *   timeout_minutes: number | null, waiting: number | null, executions: Record<string, number>,
 *   things?: string[],
 * }} Job
 */

export {};
