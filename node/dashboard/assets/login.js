// The sign-in form.

import { ApiError, basic, signIn } from './api.js';
import { fill, h } from './dom.js';
import { field, form, input, segmented, submitButton } from './ui/forms.js';
import { code, notice } from './ui/widgets.js';

/** @import { Caller } from './types.js' */

/**
 * @param {(caller: Caller) => void} enter
 * @param {string} reason Why the form is shown, if not simply for lack of credentials.
 */
export function showLogin(enter, reason) {
  const name = input({ autocomplete: 'username', required: true });
  const password = input({ type: 'password', autocomplete: 'current-password', required: true });
  const key = input({ type: 'password', required: true });
  const fields = h('div', { class: 'stack' });

  /** @param {string} method */
  function choose(method) {
    if (method === 'API key') fill(fields, field('API key', key));
    else fill(fields, field('Name', name), field('Password', password));
  }

  async function submit() {
    const secret = key.value.trim();
    if (key.isConnected && /[^ -~]/.test(secret)) {
      throw new Error('Enter a key that is not ASCII as a password, with the name of the key.');
    }
    try {
      enter(await signIn(key.isConnected ? `Bearer ${secret}` : basic(name.value, password.value)));
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 401)) throw error;
      const wrong = key.isConnected ? 'The API key is wrong.' : 'The name or password is wrong.';
      throw new Error(wrong, { cause: error });
    }
  }

  choose('Operator');
  document.title = 'Sign in · Verge';
  fill(
    document.body,
    h(
      'main',
      { class: 'login' },
      h(
        'div',
        { class: 'card stack' },
        h('img', { src: 'assets/logo.svg', alt: '', width: 44, height: 44 }),
        h('div', {}, h('h1', {}, 'Sign in to Verge'), h('p', { class: 'muted' }, location.host)),
        reason && notice('warn', reason),
        segmented('Sign in with', ['Operator', 'API key'], choose),
        form(submit, fields, submitButton('Sign in')),
        h(
          'small',
          { class: 'muted' },
          ['If no key or operator is configured, the API key is in ', code('admin.secret')],
          ' in the node’s data directory.',
        ),
      ),
    ),
  );
  name.focus();
}
