// Numbers, times and other values as text.

/** @import { LatLon } from './types.js' */

export const NONE = '–';
/** @type {Record<string, string>} */
export const NODE_ROLES = { rsu: 'Roadside', regional: 'Regional', cloud: 'Cloud' };

const NAMES_SHOWN = 8;

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });

/** @param {number | null | undefined} value */
export function count(value) {
  return typeof value === 'number' ? whole.format(value) : NONE;
}

/**
 * Three digits at most: 12.3K.
 * @param {number} value
 */
export function compact(value) {
  return short.format(value);
}

/** @param {number | null | undefined} value Per second. */
export function rate(value) {
  return typeof value === 'number' && value > 0 && value < 10 ? value.toFixed(1) : count(value);
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/**
 * The first few of any number of names.
 * @param {string[]} names
 */
export function someOf(names) {
  const more = names.length - NAMES_SHOWN;
  return names.slice(0, NAMES_SHOWN).join(', ') + (more > 0 ? ` and ${count(more)} more` : '');
}

/** @param {number} value */
export function bytes(value) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${units[power]}`;
}

/** @param {number | null | undefined} value */
export function millis(value) {
  if (typeof value !== 'number') return NONE;
  return `${value < 10 ? Number(value.toFixed(1)) : count(value)} ms`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 120) return `${count(seconds)} s`;
  if (seconds < 7200) return `${count(seconds / 60)} min`;
  if (seconds < 172_800) return `${count(seconds / 3600)} h`;
  return `${count(seconds / 86_400)} days`;
}

/**
 * The local time of day.
 * @param {string | number} at
 */
export function clock(at) {
  return new Date(at).toTimeString().slice(0, 8);
}

/** @param {number} at */
export function preciseClock(at) {
  return `${clock(at)}.${String(at % 1000).padStart(3, '0')}`;
}

/**
 * The local date and time, in the order of ISO 8601.
 * @param {string} at
 */
export function dateTime(at) {
  const date = new Date(at);
  const day = [date.getFullYear(), date.getMonth() + 1, date.getDate()];
  return `${day.map((part) => String(part).padStart(2, '0')).join('-')} ${clock(at)}`;
}

/** @param {LatLon | null | undefined} at */
export function position(at) {
  return at ? `${at.lat.toFixed(5)}, ${at.lon.toFixed(5)}` : NONE;
}

/** @param {number} level The protocol level of CONNECT. */
export function protocol(level) {
  return `MQTT ${{ 3: '3.1', 4: '3.1.1', 5: '5.0' }[level] ?? level}`;
}

/** @param {string | null} role */
export function nodeRole(role) {
  return NODE_ROLES[role ?? ''] ?? 'Unknown';
}

/** @param {string} state */
export function sessionState(state) {
  return { parked: 'offline', sealed: 'moved away', work_queue: 'work queue' }[state] ?? state;
}

/**
 * A JSON value: strings as they are, all else as JSON.
 * @param {unknown} value
 */
export function plain(value) {
  return typeof value === 'string' ? value : JSON.stringify(value);
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/** Orders `rsu-2` before `rsu-10`. */
export const byName = new Intl.Collator('en', { numeric: true }).compare;
