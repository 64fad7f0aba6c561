// Join tokens and grants.

import { getAll, may } from '../api.js';
import { fill } from '../dom.js';
import { remember } from '../links.js';
import { poll } from '../poll.js';
import { button, input } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import { card, errorSlot, heading } from '../ui/widgets.js';
import { grantTable } from './grants.js';
import { askToken, tokenTable } from './join-tokens.js';

/** @import { NodeGrant, Token } from '../fleet-types.js' */
/** @import { Page } from '../types.js' */

const POLL_MS = 10_000;
const ROWS = 10;

/** @param {Page} page */
export function enrolmentPage({ root, params, signal }) {
  const mayChange = may('administrator');
  const errors = errorSlot(signal);
  const label = 'Filter by node';
  const filter = input({
    type: 'search',
    value: params.get('search'),
    placeholder: label,
    'aria-label': label,
  });
  /** @type {[Token[], NodeGrant[]]} */
  let [tokens, grants] = [[], []];

  const reload = poll(signal, POLL_MS, () =>
    errors.attempt(async () => {
      [tokens, grants] = await Promise.all([
        mayChange ? getAll('join-tokens', signal) : [],
        getAll('grants', signal),
      ]);
      render();
    }),
  );
  const tokenView = localTable(tokenTable(reload), ROWS);
  const grantView = localTable(grantTable(reload), ROWS);

  function render() {
    const wanted = filter.value.trim().toLowerCase();
    const matches = (/** @type {Token | NodeGrant} */ it) =>
      it.node_id.toLowerCase().includes(wanted);
    const none = wanted ? 'No node matches.' : undefined;
    tokenView.show(tokens.filter(matches), none);
    grantView.show(grants.filter(matches), none);
  }

  filter.addEventListener('input', () => {
    remember({ search: filter.value });
    render();
  });
  const add = button('Make join token', () => askToken(() => grants, reload), 'primary');
  const lead = 'A unit joins with a single-use token, and is only what its grant says.';
  fill(
    root,
    heading('Enrolment', lead, filter, mayChange && add),
    errors.element,
    mayChange && card('Join tokens', tokenView.element),
    card('Grants', grantView.element),
  );
}
