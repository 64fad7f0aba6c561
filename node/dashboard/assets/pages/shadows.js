// The shadows of all things.

import { fill, h } from '../dom.js';
import { dateTime } from '../format.js';
import { href, remember, thingLink } from '../links.js';
import { cursorList } from '../ui/cursor-list.js';
import { field, iconButton, input, submitButton } from '../ui/forms.js';
import { badge, heading } from '../ui/widgets.js';

/** @import { Shadow } from '../thing-types.js' */
/** @import { Page } from '../types.js' */
/** @import { Column } from '../ui/table.js' */

/** @type {Column<Shadow>[]} */
export const SHADOW_COLUMNS = [
  {
    title: 'Shadow',
    cell: ({ thing, name }) =>
      h(
        'a',
        { class: 'name', href: href('thing', { name: thing, shadow: name }) },
        name || '(classic)',
      ),
  },
  {
    title: 'State',
    cell: (it) => (it.has_delta ? badge('info', 'delta') : badge('good', 'in sync')),
  },
  { title: 'Version', kind: 'number', cell: (it) => it.version },
  { title: 'Updated', kind: 'tight', cell: (it) => dateTime(it.updated_at) },
];

/** @param {Page} page */
export function shadowsPage({ root, params, signal }) {
  const prefix = input({ value: params.get('prefix') });
  const list = cursorList(
    signal,
    {
      label: 'Shadows',
      path: () => 'things',
      key: (/** @type {Shadow} */ it) => `${it.thing}#${it.name}`,
      empty: 'There are no shadows. The first update of a shadow creates it.',
      columns: [{ title: 'Thing', cell: (it) => thingLink(it.thing) }, ...SHADOW_COLUMNS],
    },
    { prefix: prefix.value },
  );

  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    remember({ prefix: prefix.value });
    list.search({ prefix: prefix.value });
  }

  const toolbar = h(
    'form',
    { class: 'toolbar', onsubmit },
    field('Thing starts with', prefix),
    submitButton('Search', ''),
    iconButton('refresh', 'Refresh', list.reload),
  );
  fill(
    root,
    heading('Shadows', 'The desired and reported state of each vehicle.'),
    h('section', { class: 'card', 'aria-label': 'Shadows' }, toolbar, list.elements),
  );
  list.reload();
}
