// Addresses of pages. Names go in the query of the hash, where any character is safe.

import { queryString } from './api.js';
import { h } from './dom.js';

/** @import { Query } from './api.js' */

/**
 * @param {string} page
 * @param {Query} [query]
 */
export function href(page, query = {}) {
  return `#/${page}${queryString(query)}`;
}

export function currentRoute() {
  const [page, ...query] = location.hash.replace(/^#\/?/, '').split('?');
  return { page, params: new URLSearchParams(query.join('?')) };
}

/**
 * Puts a page's filters in the address without loading the page again.
 * @param {Query} query
 */
export function remember(query) {
  history.replaceState(null, '', href(currentRoute().page, query));
}

/**
 * @param {string} id
 * @param {string} [realm]
 */
export function clientLink(id, realm) {
  return h('a', { class: 'name', href: href('client', { id, realm }) }, id);
}

/** @param {string} id */
export function nodeLink(id) {
  return h('a', { class: 'name node-name', href: href('node', { id }) }, id);
}

/**
 * @param {string} name
 * @param {string} [label]
 */
export function queueLink(name, label = name) {
  return h('a', { class: 'name', href: href('queue', { name }) }, label);
}

/** @param {string} name */
export function thingLink(name) {
  return h('a', { class: 'name', href: href('thing', { name }) }, name);
}

/** @param {string} id */
export function jobLink(id) {
  return h('a', { class: 'name', href: href('job', { id }) }, id);
}
