// The admin API of the node that served the page, and the credentials of this tab.

/** @import { Caller, Role } from './types.js' */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */
/** @typedef {{ query?: Query, body?: unknown, signal?: AbortSignal }} Options */

const STORAGE_KEY = 'verge.authorization';
const ROLES = ['viewer', 'operator', 'administrator'];
/** Longer than any node takes to give up on another. */
const READ_TIMEOUT_MS = 40_000;
/** The longest page that the API gives. */
const PAGE_ENTRIES_MAX = 1000;

/** @type {Caller | null} */
let caller = null;

/** Raises `expired` when the node stops accepting the credentials. */
export const session = new EventTarget();

export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no answer.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Asks the node who the caller is, and keeps the credentials if it accepts them.
 * @param {string | null} authorization
 * @returns {Promise<Caller>}
 */
export async function signIn(authorization = sessionStorage.getItem(STORAGE_KEY)) {
  const answer = await (await send('GET', 'whoami', {}, authorization)).json();
  if (authorization) sessionStorage.setItem(STORAGE_KEY, authorization);
  caller = answer;
  return answer;
}

export function signOut() {
  sessionStorage.removeItem(STORAGE_KEY);
  caller = null;
}

export function hasCredentials() {
  return sessionStorage.getItem(STORAGE_KEY) !== null;
}

/**
 * @param {string} name
 * @param {string} password
 */
export function basic(name, password) {
  return `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${password}`)))}`;
}

/**
 * Whether the caller has at least this role. The node checks again.
 * @param {Role} role
 */
export function may(role) {
  return caller !== null && ROLES.indexOf(caller.role) >= ROLES.indexOf(role);
}

export function tileUrl() {
  return caller?.map_tiles ?? null;
}

/**
 * A name as one segment of a path.
 * @param {string} name
 */
export function segment(name) {
  // Browsers resolve these even when they are percent-encoded, and would call another route.
  if (name === '.' || name === '..') {
    throw new ApiError(0, `A browser cannot put the name "${name}" in a URL.`);
  }
  return encodeURIComponent(name);
}

/**
 * @param {string} path Below `/api/v1/`, unless it begins with `/`.
 * @param {Query} query
 * @param {AbortSignal} signal
 */
export function get(path, query, signal) {
  const timeout = AbortSignal.timeout(READ_TIMEOUT_MS);
  return call('GET', path, { query, signal: AbortSignal.any([signal, timeout]) });
}

/**
 * A node's metrics in Prometheus's text format, without the series that grow with the mesh.
 * @param {string} node
 * @param {AbortSignal} signal
 */
export async function getMetrics(node, signal) {
  const limited = AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MS)]);
  return (await send('GET', '/metrics', { query: { node, peers: false }, signal: limited })).text();
}

/**
 * The items of all pages of a list.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {Query} [query]
 */
export async function getAll(path, signal, query = {}) {
  const all = [];
  for (let page = 1; ; page++) {
    const { items, total } = await get(path, { ...query, page, limit: PAGE_ENTRIES_MAX }, signal);
    all.push(...items);
    if (page * PAGE_ENTRIES_MAX >= total) return all;
  }
}

/**
 * @param {string} method
 * @param {string} path
 * @param {Options} [options]
 */
export async function call(method, path, options = {}) {
  const text = await (await send(method, path, options)).text();
  return text ? JSON.parse(text) : {};
}

/**
 * Turns 404 into `null`, in `promise.catch(ifMissing)`.
 * @param {unknown} error
 */
export function ifMissing(error) {
  if (error instanceof ApiError && error.status === 404) return null;
  throw error;
}

/**
 * Makes a request, and throws unless it succeeds. The body is sent as JSON, unless it is a file.
 * @param {string} method
 * @param {string} path
 * @param {Options} options
 * @param {string | null} authorization
 */
export async function send(
  method,
  path,
  { query = {}, body, signal },
  authorization = sessionStorage.getItem(STORAGE_KEY),
) {
  const headers = new Headers();
  if (authorization) headers.set('Authorization', authorization);
  const isRaw = body instanceof Blob;
  if (isRaw) headers.set('Content-Type', 'application/octet-stream');
  else if (body !== undefined) headers.set('Content-Type', 'application/json');
  const url = path.startsWith('/') ? `.${path}` : `api/v1/${path}`;
  const response = await fetch(`${url}${queryString(query)}`, {
    method,
    headers,
    signal,
    body: isRaw ? body : JSON.stringify(body),
    cache: 'no-store',
    // Otherwise a 401 opens the browser's own password prompt.
    credentials: 'omit',
  }).catch(() => {
    throw new ApiError(0, 'The node does not answer.');
  });
  if (response.ok) return response;
  const answer = await response.json().catch(() => null);
  if (response.status === 401 && caller) session.dispatchEvent(new Event('expired'));
  throw new ApiError(response.status, answer?.error ?? `The node answered ${response.status}.`);
}

/**
 * `?name=value&…` without the empty values.
 * @param {Query} query
 */
export function queryString(query) {
  const given = Object.entries(query).filter(([, value]) => (value ?? '') !== '');
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return text && `?${text}`;
}

/**
 * The query that asks one node, or all if none is named.
 * @param {string | null | undefined} node
 * @returns {Query}
 */
export function scopeOf(node) {
  return node ? { node } : { scope: 'mesh' };
}

/**
 * The values of a stream of JSON lines, as many at a time as have arrived.
 * @param {Response} response
 */
export async function* jsonLines(response) {
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop() ?? '';
    yield lines.filter((line) => line.trim()).map((line) => JSON.parse(line));
  }
}
