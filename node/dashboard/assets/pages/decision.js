// Asks a node what it would allow a client, and which rule says so.

import { call } from '../api.js';
import { fill, h } from '../dom.js';
import { field, form, input, nodeSelect, row, select, submitButton } from '../ui/forms.js';
import { card, notice } from '../ui/widgets.js';

/** @import { Page } from '../types.js' */
/** @typedef {{ result: 'allow' | 'deny', by: string, cause?: string }} Decision */

const LOGINS = { presumed: 'Listener’s default', certificate: 'Certificate', password: 'Password' };

/** @param {Page} page Its parameters may name a client and its node. */
export function decisionCard({ params, signal }) {
  const [user, client, listener] = ['username', 'clientid', 'listener'].map((name) =>
    input({ value: params.get(name) ?? '' }),
  );
  const topic = input({ required: true });
  const login = select(Object.entries(LOGINS));
  const password = input({ type: 'password', autocomplete: 'new-password' });
  const passwordField = field('Password', password);
  const node = nodeSelect(signal, 'This node', params.get('node'));
  const action = select(['publish', 'subscribe', 'receive']);
  const result = h('div', { class: 'slot', role: 'status' });
  let edits = 0;

  /** A verdict holds only for the values that were tested. */
  function reset() {
    edits++;
    fill(result);
    password.required = login.value === 'password';
    passwordField.hidden = !password.required;
    user.required = login.value !== 'presumed';
  }

  async function submit() {
    fill(result);
    const tested = edits;
    const body = {
      [login.value === 'certificate' ? 'cert_common_name' : 'username']: user.value || undefined,
      password: password.required ? password.value : undefined,
      clientid: client.value,
      listener: listener.value || undefined,
      action: action.value,
      topic: topic.value,
    };
    /** @type {{ authentication: Decision, authorization?: Decision, warning?: string }} */
    const answer = await call('POST', 'auth/test', { query: { node: node.value }, body });
    if (tested !== edits) return;
    const { authentication, authorization, warning } = answer;
    const { result: verdict, by, cause } = authorization ?? authentication;
    const word = verdict === 'allow' ? 'Allowed' : authorization ? 'Denied' : 'Refused at login';
    fill(
      result,
      notice(
        verdict !== 'allow' ? 'bad' : warning ? 'warn' : 'good',
        h('strong', {}, word),
        ` by ${by}`,
        cause && `: ${cause}`,
        authorization && `\nLogin: ${authentication.by}`,
        warning && `\nNote: ${warning}`,
      ),
    );
  }

  const fields = form(
    submit,
    row(
      field('User name', user, 'For a certificate, its common name.'),
      field('Client id', client),
      field('Logs in with', login),
      passwordField,
    ),
    row(
      field('Node', node),
      field('Listener', listener, 'Empty for the node’s first.'),
      field('Action', action),
      field('Topic', topic),
    ),
    h('div', {}, submitButton('Test', '')),
  );
  fields.addEventListener('input', reset);
  reset();
  if (params.has('clientid')) requestAnimationFrame(() => topic.focus());
  return card('Test a decision', h('div', { class: 'body stack' }, fields, result));
}
