// The dialogs that upload, change and delete a file.

import { ApiError, call, segment } from '../api.js';
import { fill, h } from '../dom.js';
import { bytes } from '../format.js';
import { changeDialog } from '../ui/dialog.js';
import { field, input, namesIn } from '../ui/forms.js';
import { code, notice, unansweredText } from '../ui/widgets.js';

/** @import { MeshFile } from '../types.js' */

/** A browser may miss a refusal that arrives while it still sends. */
const INTERRUPTED =
  'The upload was interrupted. Check the name and the regions, and that this node is an issuer with room for the file.';

/** @param {() => unknown} after */
export function askUpload(after) {
  const chooser = input({ type: 'file', required: true });
  const { name, prefetch, fields } = fileFields();
  const status = h('div', { class: 'slot', role: 'status' });
  // The default shows until a name is typed.
  chooser.addEventListener('change', () => (name.defaultValue = chooser.files?.[0]?.name ?? ''));

  /** @param {AbortSignal} signal */
  async function upload(signal) {
    const body = chooser.files?.[0];
    if (!body) throw new Error('Choose a file first.');
    const query = { name: name.value, prefetch: namesIn(prefetch.value).join() };
    fill(status, notice('info', `Uploading ${bytes(body.size)}. Closing this dialog stops it.`));
    try {
      const { unanswered } = await call('POST', 'files', { query, body, signal });
      return { warning: unansweredText(unanswered, 'may not know it yet') };
    } catch (error) {
      throw error instanceof ApiError && error.status === 0 ? new Error(INTERRUPTED) : error;
    } finally {
      fill(status);
    }
  }

  const hint = 'Only a node in settings.issuers takes uploads. It keeps the original.';
  changeDialog({
    title: 'Upload file',
    body: [field('File', chooser, hint), ...fields, status],
    verb: 'Upload',
    change: upload,
    done: 'The file was uploaded.',
    after,
  });
}

/**
 * @param {MeshFile} file
 * @param {() => unknown} after
 */
export function askEdit(file, after) {
  const { name, prefetch, fields } = fileFields(file);
  changeDialog({
    title: 'Edit file',
    body: fields,
    verb: 'Save',
    change() {
      const body = {
        name: name.value === name.defaultValue ? undefined : name.value,
        prefetch: prefetch.value === prefetch.defaultValue ? undefined : namesIn(prefetch.value),
      };
      return call('PUT', `files/${segment(file.sha256)}`, { body });
    },
    done: 'The change was saved.',
    after,
  });
}

/**
 * @param {MeshFile} file
 * @param {() => unknown} after
 */
export function askDelete({ name, sha256 }, after) {
  changeDialog({
    title: 'Delete this file?',
    body: h('p', {}, 'Every node deletes ', code(name), ', and clients can no longer download it.'),
    verb: 'Delete',
    isDestructive: true,
    change: () => call('DELETE', `files/${segment(sha256)}`),
    done: 'The file was deleted.',
    after,
  });
}

/** @param {MeshFile} [file] */
function fileFields(file) {
  const name = input({ value: file?.name, required: true });
  const prefetch = input({ value: file?.prefetch.join(', '), placeholder: 'None' });
  const hint = 'Separated by commas, or *. Their units with files.listen fetch it at once.';
  const fields = [
    field('Name', name, 'The permissions for $files/NAME decide who may download it.'),
    field('Prefetch regions', prefetch, hint),
  ];
  return { name, prefetch, fields };
}
