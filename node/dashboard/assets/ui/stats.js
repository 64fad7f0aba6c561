// The row of figures above the charts.

import { count, plural, rate } from '../format.js';
import { href } from '../links.js';
import { stat } from './widgets.js';

/** @import { Sample } from '../mesh.js' */

/**
 * The figures of the mesh, or of one node.
 * @param {Sample} now
 * @param {string} [node]
 */
export function trafficStats(now, node) {
  const to = (/** @type {string} */ page) => ({ link: href(page, { node }) });
  const loss = now.dropped ? `, ${rate(now.dropped)} dropped` : '';
  return [
    stat('Clients', count(now.clients), plural(now.sessions, 'session'), to('clients')),
    stat('Subscriptions', count(now.subscriptions), 'of all sessions', to('subscriptions')),
    stat('Messages in', rate(now.received), 'per second'),
    stat('Messages out', rate(now.sent), `per second${loss}`, {
      tone: now.dropped ? 'warn' : 'muted',
    }),
    stat('Backlog', count(now.backlog), 'messages and rows', to('ledger')),
  ];
}
