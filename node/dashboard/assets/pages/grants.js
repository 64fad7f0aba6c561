// Grants: their table, and their editor.

import { call, may, segment } from '../api.js';
import { h } from '../dom.js';
import { NODE_ROLES, nodeRole } from '../format.js';
import { nodeLink } from '../links.js';
import { changeDialog } from '../ui/dialog.js';
import { checkbox, editor, field, input, namesIn, row, select } from '../ui/forms.js';
import { code, notice } from '../ui/widgets.js';

/** @import { Grant, NodeGrant } from '../fleet-types.js' */
/** @import { TableSpec } from '../ui/table.js' */

/** @type {Grant} */
const FIRST_GRANT = { role: 'rsu', region: '', area: null, hosts: [], publish: [] };
const PUBLISH_HINT =
  'Topic filters, one a line. For a unit, they add to what its clients may; if those may publish everything, they are its limit.';

/**
 * @param {() => unknown} after Called after a change.
 * @returns {TableSpec<NodeGrant>}
 */
export function grantTable(after) {
  return {
    label: 'Grants',
    key: (it) => it.node_id,
    empty: 'No node has a grant. Making a join token signs one.',
    columns: [
      { title: 'Node', cell: (it) => nodeLink(it.node_id), sort: (it) => it.node_id },
      { title: 'Role', cell: (it) => nodeRole(it.grant.role), sort: (it) => it.grant.role },
      { title: 'Region', cell: (it) => it.grant.region, sort: (it) => it.grant.region },
      { title: 'Area', cell: ({ grant }) => (grant.area ? code(grant.area) : 'anywhere') },
      { title: 'Hosts', cell: (it) => lines(it.grant.hosts, 'any') },
      { title: 'May publish on', cell: publishable },
      { title: 'Also reads', cell: (it) => lines(it.grant.subscribe ?? [], '') },
      {
        title: 'Draining',
        cell: (it) => lines([...it.draining, ...it.draining_areas, ...it.draining_regions], ''),
      },
    ],
    actions: may('administrator') ? [{ label: 'Edit', run: (it) => askEdit(it, after) }] : [],
  };
}

export function grantEditor() {
  const role = select(Object.entries(NODE_ROLES));
  const region = input({ placeholder: 'That of the issuer' });
  const [area, hosts] = [input({ placeholder: 'Anywhere' }), input({ placeholder: 'Any' })];
  const [publish, subscribe] = [editor('', { rows: 3 }), editor('', { rows: 2 })];
  const confirm = checkbox('Confirm that this unit may publish on all topics');
  let hadSubscribe = false;
  let shown = FIRST_GRANT;

  function show(grant = FIRST_GRANT) {
    role.value = grant.role;
    region.value = grant.region;
    region.required = Boolean(grant.region);
    area.value = grant.area ?? '';
    hosts.value = grant.hosts.join(', ');
    publish.value = grant.publish.join('\n');
    subscribe.value = (grant.subscribe ?? []).join('\n');
    hadSubscribe = Boolean(subscribe.value);
    shown = grant;
    confirm.box.checked = false;
    explain();
  }

  function explain() {
    const isUnit = role.value === 'rsu';
    // A server gets all topics in place of those of a unit's clients.
    const ofServer = shown.role === 'rsu' && shown.publish.length === 0 ? 'All topics' : 'Nothing';
    publish.placeholder = isUnit ? 'What its clients may publish' : ofServer;
    confirm.element.hidden = !(isUnit && keepsAllTopics());
    confirm.box.required = !confirm.element.hidden && isPublishEdited();
  }

  function keepsAllTopics() {
    return shown.publish.includes('#') && filtersIn(publish.value).includes('#');
  }

  function isPublishEdited() {
    return filtersIn(publish.value).join('\n') !== shown.publish.join('\n');
  }

  /** An unchanged list is left out, because the issuer takes a `#` that it is sent as confirmed. */
  function readPublish() {
    const isNewUnit = shown === FIRST_GRANT && role.value === 'rsu';
    const isGiven = isNewUnit || isPublishEdited() || confirm.box.checked;
    return isGiven ? filtersIn(publish.value) : undefined;
  }

  const read = () => ({
    role: role.value,
    region: region.value.trim() || undefined,
    area: area.value.trim(),
    hosts: namesIn(hosts.value),
    publish: readPublish(),
    // An issuer of an earlier release refuses this field.
    subscribe: hadSubscribe || subscribe.value.trim() ? filtersIn(subscribe.value) : undefined,
  });
  const element = h(
    'div',
    { class: 'stack', oninput: explain },
    row(field('Role', role), field('Region', region)),
    row(field('Area', area, 'LAT,LON,METRES'), field('Hosts', hosts, 'Separated by commas.')),
    field('May publish on', publish, PUBLISH_HINT),
    confirm.element,
    field('Also reads', subscribe, 'Topic filters beyond those of its vehicles, one a line.'),
  );
  show();
  return { element, show, read };
}

/**
 * @param {NodeGrant} granted
 * @param {() => unknown} after
 */
function askEdit({ node_id: node, grant }, after) {
  const fields = grantEditor();
  fields.show(grant);
  changeDialog({
    title: `Grant of ${node}`,
    body: [
      fields.element,
      notice(
        'warn',
        'An enrolled node restarts when its role, region, centre or hosts change. ',
        'Topics that you take from it drain: others accept them until its backlog has left.',
      ),
    ],
    verb: 'Save',
    change: () => call('PUT', `grants/${segment(node)}`, { body: fields.read() }),
    done: 'The grant was signed.',
    after,
  });
}

/** @param {NodeGrant} granted */
function publishable({ has_permits: hasPermits, grant: { publish } }) {
  if (!hasPermits || publish.includes('#')) return lines(publish, 'nothing');
  return [h('div', {}, 'what its clients may'), ...publish.map((it) => h('div', {}, code(it)))];
}

/** @param {string} text */
function filtersIn(text) {
  return text.split('\n').filter((it) => it.trim());
}

/**
 * @param {string[]} items
 * @param {string} none
 */
function lines(items, none) {
  return items.length > 0 ? items.map((it) => h('div', {}, code(it))) : none;
}
