// Asks the node what it would allow a client, and which rule says so.

import { call } from '../api.js';
import { fill, h } from '../dom.js';
import { field, form, input, row, select, submitButton } from '../ui/forms.js';
import { card, notice } from '../ui/widgets.js';

/** @typedef {{ result: 'allow' | 'deny', by: string, cause?: string }} Decision */

export function decisionCard() {
  const [user, client, topic] = [input(), input(), input({ required: true })];
  const action = select(['publish', 'subscribe', 'receive']);
  const result = h('div', { class: 'slot', role: 'status' });

  async function submit() {
    fill(result);
    const body = {
      username: user.value || undefined,
      clientid: client.value,
      action: action.value,
      topic: topic.value,
    };
    /** @type {{ authentication: Decision, authorization?: Decision }} */
    const { authentication, authorization } = await call('POST', 'auth/test', { body });
    const { result: verdict, by, cause } = authorization ?? authentication;
    const word = verdict === 'allow' ? 'Allowed' : authorization ? 'Denied' : 'Refused at login';
    fill(
      result,
      notice(
        verdict === 'allow' ? 'good' : 'bad',
        h('strong', {}, word),
        ` by ${by}`,
        cause && `: ${cause}`,
      ),
    );
  }

  return card(
    'Test a decision',
    h(
      'div',
      { class: 'body stack' },
      form(
        submit,
        row(
          field('User name', user),
          field('Client id', client),
          field('Action', action),
          field('Topic', topic),
        ),
        h('div', {}, submitButton('Test', '')),
      ),
      result,
    ),
  );
}
