// Bans in force.

import { call, may, segment } from '../api.js';
import { fill, h } from '../dom.js';
import { NONE, dateTime } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { button } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { code, heading } from '../ui/widgets.js';
import { BAN_KINDS, askBan } from './client-actions.js';

/** @import { Ban, Page } from '../types.js' */

/** @param {Page} page */
export function bansPage(page) {
  const list = remoteList(page, {
    label: 'Bans',
    path: 'bans',
    key: (/** @type {Ban} */ it) => JSON.stringify([it.as, it.who, it.realm]),
    empty: 'Nobody is banned.',
    columns: [
      { title: 'Banned', cell: (it) => code(it.who) },
      { title: 'As', cell: (it) => BAN_KINDS[it.as] ?? it.as },
      { title: 'Realm', cell: (it) => (it.realm ? code(it.realm) : 'all') },
      { title: 'Reason', cell: (it) => h('bdi', { class: 'name' }, it.reason || NONE) },
      { title: 'By', cell: (it) => it.by },
      { title: 'Since', kind: 'tight', cell: (it) => dateTime(it.at) },
      { title: 'Until', kind: 'tight', cell: (it) => (it.until ? dateTime(it.until) : 'no end') },
    ],
    actions: may('operator') ? [{ label: 'Lift', run: askLift }] : [],
  });

  /** @param {Ban} ban */
  function askLift(ban) {
    changeDialog({
      title: 'Lift this ban?',
      body: h(
        'p',
        {},
        ['Clients that match ', code(ban.who)],
        ban.realm && [' in the realm ', code(ban.realm)],
        ' may connect again, unless another ban applies.',
      ),
      verb: 'Lift',
      change: () =>
        call('DELETE', `bans/${ban.as}/${segment(ban.who)}`, { query: { realm: ban.realm } }),
      done: 'The ban was lifted.',
      after: list.reload,
    });
  }

  const add = may('operator') && button('Add ban', () => askBan({}, list.reload), 'primary');
  fill(page.root, heading('Bans', 'Clients that every node refuses.', add), list.element);
}
