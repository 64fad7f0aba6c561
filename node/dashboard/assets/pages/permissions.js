// The built-in rules that say who may publish and subscribe.

import { call, may, segment } from '../api.js';
import { fill, h } from '../dom.js';
import { plain } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { button, field, input, row, select } from '../ui/forms.js';
import { remoteList } from '../ui/list.js';
import { repeater } from '../ui/repeater.js';
import { badge, code, heading } from '../ui/widgets.js';
import { decisionCard } from './decision.js';

/** @import { Acl, AclRule, Page } from '../types.js' */

/** @type {Record<string, string>} */
const SUBJECT_KINDS = { users: 'User', roles: 'Role', clients: 'Client id', all: 'Everyone' };

/** @param {Page} page */
export function permissionsPage(page) {
  const mayChange = may('administrator');
  const list = remoteList(page, {
    label: 'Permissions',
    path: 'acl',
    key: (/** @type {Acl} */ it) => it.subject,
    empty: 'There are no built-in permissions. Rules in files and back ends are not listed here.',
    columns: [
      { title: 'Subject', cell: (it) => code(it.subject) },
      {
        title: 'Rules, in order',
        cell: (it) => h('ol', { class: 'lines' }, it.rules.map(ruleLine)),
      },
    ],
    actions: mayChange
      ? [
          { label: 'Edit', run: edit },
          { label: 'Delete', isDestructive: true, run: askDelete },
        ]
      : [],
  });

  /** @param {Acl} [acl] */
  function edit(acl) {
    const [given, ...rest] = acl?.subject.split('/') ?? [];
    const kind = select(Object.entries(SUBJECT_KINDS), given);
    const name = input({ value: rest.join('/'), required: true });
    const blank = { permission: 'allow', action: 'all' };
    const rules = repeater('rule', acl?.rules ?? [blank], blank, ruleEditor);
    kind.disabled = name.disabled = Boolean(acl);
    kind.addEventListener('change', () => (name.disabled = kind.value === 'all'));
    changeDialog({
      title: acl ? 'Edit permissions' : 'Add permissions',
      body: [
        row(field('Subject', kind), field('Name', name)),
        rules.element,
        h(
          'small',
          { class: 'muted' },
          'Topics may hold ${username} and ${clientid}. ' +
            (acl
              ? 'These rules replace all that the subject has.'
              : 'The subject keeps its rules. Deny rules at the top go before them, others after.'),
        ),
      ],
      verb: acl ? 'Replace' : 'Add',
      change() {
        const subject = kind.value === 'all' ? 'all' : `${kind.value}/${name.value}`;
        const path = `acl/${segment(acl?.subject ?? subject)}`;
        return call(acl ? 'PUT' : 'POST', path, { body: rules.read() });
      },
      done: 'The permissions were saved.',
      after: list.reload,
    });
  }

  /** @param {Acl} acl */
  function askDelete({ subject }) {
    changeDialog({
      title: 'Delete these permissions?',
      body: h(
        'p',
        {},
        'This deletes all rules of ',
        code(subject),
        ', also for connected clients.',
      ),
      verb: 'Delete',
      isDestructive: true,
      change: () => call('DELETE', `acl/${segment(subject)}`),
      done: 'The permissions were deleted.',
      after: list.reload,
    });
  }

  const lead =
    'The first rule that applies decides: of the client id, the user, its roles, then everyone.';
  fill(
    page.root,
    heading('Permissions', lead, mayChange && button('Add permissions', () => edit(), 'primary')),
    list.element,
    mayChange && decisionCard(page),
  );
}

/** @param {AclRule} rule */
function ruleLine({ permission, action, topic, topics, ...conditions }) {
  const filters = [topics ?? topic].flat().map(plain);
  return h(
    'li',
    {},
    badge(permission === 'allow' ? 'good' : 'bad', permission),
    action === 'all' ? 'publish and subscribe' : action,
    filters.map(code),
    Object.keys(conditions).length > 0 && h('small', { class: 'muted' }, `if ${plain(conditions)}`),
  );
}

/**
 * Edits the main keys of a rule, and keeps its other conditions.
 * @param {AclRule} rule
 */
function ruleEditor({ permission, action, topic, topics, ...conditions }) {
  const given = topics ?? topic ?? '';
  const verdict = select([...new Set(['allow', 'deny', permission])], permission);
  const verb = select([...new Set(['all', 'publish', 'subscribe', action])], action);
  const text = [given].flat().join('\n');
  const filters = h(
    'textarea',
    { rows: [given].flat().length, required: true, spellcheck: 'false' },
    text,
  );
  const kept = Object.keys(conditions).length > 0 ? `Also if ${plain(conditions)}` : undefined;

  function read() {
    // As given, `topics = "all"` keeps its special meaning.
    const where =
      filters.value === text
        ? { topic, topics }
        : { topics: filters.value.split('\n').filter((line) => line.trim()) };
    return { permission: verdict.value, action: verb.value, ...where, ...conditions };
  }

  const fields = [
    field('Permission', verdict),
    field('Action', verb),
    field('Topics, one a line', filters, kept),
  ];
  return { element: row(fields), read };
}
