// Units, join tokens and grants.

import { getAll, may } from '../api.js';
import { fill } from '../dom.js';
import { remember } from '../links.js';
import { poll } from '../poll.js';
import { button, input } from '../ui/forms.js';
import { localTable } from '../ui/table.js';
import { card, errorSlot, heading } from '../ui/widgets.js';
import { grantTable } from './grants.js';
import { askToken, tokenTable } from './join-tokens.js';
import { unitTable } from './units.js';

/** @import { NodeGrant, Token, Unit } from '../fleet-types.js' */
/** @import { Page } from '../types.js' */

const POLL_MS = 10_000;
const ROWS = 10;

/** @param {Page} page */
export function enrolmentPage({ root, params, signal }) {
  const mayChange = may('administrator');
  const errors = errorSlot(signal);
  const label = 'Filter by node or state';
  const filter = input({
    type: 'search',
    value: params.get('search'),
    placeholder: label,
    'aria-label': label,
  });
  /** @type {[Unit[], Token[], NodeGrant[]]} */
  let [units, tokens, grants] = [[], [], []];

  const reload = poll(signal, POLL_MS, () =>
    errors.attempt(async () => {
      [units, tokens, grants] = await Promise.all([
        getAll('units', signal),
        mayChange ? getAll('join-tokens', signal) : [],
        getAll('grants', signal),
      ]);
      render();
    }),
  );
  const unitView = localTable(unitTable(reload), ROWS);
  const tokenView = localTable(tokenTable(reload), ROWS);
  const grantView = localTable(grantTable(reload), ROWS);

  function render() {
    const wanted = filter.value.trim().toLowerCase();
    const matches = (/** @type {Unit | Token | NodeGrant} */ it) =>
      it.node_id.toLowerCase().includes(wanted) || ('state' in it && it.state === wanted);
    const none = wanted ? 'No node matches.' : undefined;
    // Those that wait for a decision must not hide on a later page.
    const rank = (/** @type {Unit} */ it) => Number(it.state !== 'pending');
    const listed = units.filter(matches).sort((a, b) => rank(a) - rank(b));
    unitView.show(listed, none);
    tokenView.show(tokens.filter(matches), none);
    grantView.show(grants.filter(matches), none);
  }

  filter.addEventListener('input', () => {
    remember({ search: filter.value });
    render();
  });
  const known = () => ({ units, grants });
  const add = button('Make join token', () => askToken(known, reload), 'primary');
  const lead = 'A unit joins with a token, and is only what its grant says.';
  fill(
    root,
    heading('Enrolment', lead, filter, mayChange && add),
    errors.element,
    card('Units', unitView.element),
    mayChange && card('Join tokens', tokenView.element),
    card('Grants', grantView.element),
  );
}
