// The built-in users that MQTT clients log in as.

import { call, may, segment } from '../api.js';
import { fill, h } from '../dom.js';
import { NONE } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { button, checkbox, field, input, namesIn } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { badge, code, heading } from '../ui/widgets.js';

/** @import { Page, User } from '../types.js' */

/** @param {Page} page */
export function usersPage(page) {
  const mayChange = may('administrator');
  const list = remoteList(page, {
    label: 'Users',
    path: 'users',
    filters: [{ name: 'search', label: 'Name', example: 'Any part of it' }],
    key: (/** @type {User} */ it) => it.user_id,
    empty: 'There are no built-in users. Users in files and back ends are not listed here.',
    columns: [
      { title: 'User', cell: (it) => h('bdi', { class: 'name' }, it.user_id) },
      { title: 'Roles', cell: (it) => it.roles.join(', ') || NONE },
      { title: 'Password', cell: (it) => (it.has_password ? 'set' : 'none') },
      { title: 'Superuser', cell: (it) => (it.is_superuser ? badge('warn', 'superuser') : NONE) },
    ],
    actions: mayChange
      ? [
          { label: 'Edit', run: edit },
          { label: 'Delete', isDestructive: true, run: askDelete },
        ]
      : [],
  });

  /** @param {User} [user] */
  function edit(user) {
    const name = input({ value: user?.user_id, required: true, disabled: Boolean(user) });
    const password = input({ type: 'password', autocomplete: 'new-password' });
    const roles = input({ value: user?.roles.join(', ') });
    const superuser = checkbox('Superuser: no permission applies', user?.is_superuser);
    const passwordHint = user
      ? 'Leave it empty to keep the password. A new one closes the connections that used the old.'
      : 'Leave it empty for a user who logs in by certificate or token.';
    changeDialog({
      title: user ? 'Edit user' : 'Add user',
      body: [
        field('User name', name),
        field('Password', password, passwordHint),
        field('Roles', roles, 'Separated by commas. Permissions can name them.'),
        superuser.element,
      ],
      verb: 'Save',
      change() {
        const body = {
          password: password.value || undefined,
          roles: namesIn(roles.value),
          is_superuser: superuser.box.checked,
        };
        return user
          ? call('PUT', `users/${segment(user.user_id)}`, { body })
          : call('POST', 'users', { body: { ...body, user_id: name.value } });
      },
      done: 'The user was saved.',
      after: list.reload,
    });
  }

  /** @param {User} user */
  function askDelete({ user_id: name }) {
    changeDialog({
      title: 'Delete this user?',
      body: h(
        'p',
        {},
        ['This closes the connections that logged in with the password of ', code(name), '. '],
        'A client of that name with a certificate or token stays connected: ban it to keep it out.',
      ),
      verb: 'Delete',
      isDestructive: true,
      change: () => call('DELETE', `users/${segment(name)}`),
      done: 'The user was deleted.',
      after: list.reload,
    });
  }

  const lead = 'Built-in accounts of MQTT clients, replicated to every node.';
  fill(
    page.root,
    heading('Users', lead, mayChange && button('Add user', () => edit(), 'primary')),
    list.element,
  );
}
