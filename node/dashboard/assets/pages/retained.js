// Retained messages.

import { call, may } from '../api.js';
import { fill, h } from '../dom.js';
import { bytes, dateTime } from '../format.js';
import { nodeLink } from '../links.js';
import { changeDialog, showDialog } from '../ui/dialog.js';
import { remoteList } from '../ui/list.js';
import { block, code, heading, notice, payloadPreview } from '../ui/widgets.js';

/** @import { Page, Retained } from '../types.js' */

/** The API gives no more of a payload. */
const PAYLOAD_BYTES_MAX = 1024;

/** @param {Page} page */
export function retainedPage(page) {
  const list = remoteList(page, {
    label: 'Retained messages',
    path: 'retained',
    filters: [{ name: 'filter', label: 'Topic filter', example: 'road/+/state or road/#' }],
    key: (/** @type {Retained} */ it) => it.topic,
    empty: 'This node has no retained messages.',
    columns: [
      { title: 'Topic', cell: (it) => code(it.topic) },
      { title: 'Payload', cell: payloadPreview },
      { title: 'Size', kind: 'number', cell: (it) => bytes(it.payload_bytes) },
      { title: 'QoS', kind: 'number', cell: (it) => it.qos },
      { title: 'Node', cell: (it) => nodeLink(it.node) },
      { title: 'Published', kind: 'tight', cell: (it) => dateTime(it.published_at) },
    ],
    actions: may('operator')
      ? [
          { label: 'View', run: view },
          { label: 'Delete', isDestructive: true, run: askDelete },
        ]
      : [],
  });

  /** @param {Retained} message */
  function askDelete({ topic }) {
    changeDialog({
      title: 'Delete this retained message?',
      body: h(
        'p',
        {},
        'Every node deletes the message on ',
        code(topic),
        ', and its subscribers receive an empty one.',
      ),
      verb: 'Delete',
      isDestructive: true,
      change: () => call('DELETE', 'retained', { query: { topic } }),
      done: 'The retained message was deleted.',
      after: list.reload,
    });
  }

  const lead = 'The last value of each topic, as this node gives it to new subscribers.';
  fill(page.root, heading('Retained messages', lead), list.element);
}

/** @param {Retained} message */
function view({ topic, payload, payload_encoding: encoding, payload_bytes: size }) {
  showDialog(
    'Retained message',
    code(topic),
    size > PAYLOAD_BYTES_MAX &&
      notice('info', `The first ${bytes(PAYLOAD_BYTES_MAX)} of ${bytes(size)}.`),
    encoding === 'base64' && notice('info', 'The payload is not text, and is shown in base64.'),
    block(payload ?? ''),
  );
}
