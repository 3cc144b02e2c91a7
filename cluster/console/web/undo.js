// Undoes a change or restores a deleted object. Nothing changes before the user has seen the result of a dry run.

import {json, linkTo, resources} from './api.js';
import {changeView} from './changes.js';
import {confirm, fill, h} from './dom.js';
import {plural} from './units.js';

/**
 * @typedef {{resource: string, namespace?: string, name: string}} Target `resource` is a name such as `deployments.apps`.
 * @typedef {{before: any, after: any, resourceVersion: string | null, restored?: {object: string, notes?: string[]}[],
 *   failed?: {object: string, reason: string}[], warnings?: string[]}} Outcome
 */

/**
 * Returns the path below which an object has its history.
 * @param {Target} target
 */
export const historyPath = ({resource, namespace, name}) =>
  `/trireme/v1/${[...namespace ? ['namespaces', namespace] : [], resource, name].map(encodeURIComponent).join('/')}`;

/** @param {Target} target */
export const kindOf = ({resource}) => resources.get(resource)?.kind ?? resource;

/**
 * Returns a link to an object; only its text if the cluster no longer has the resource.
 * @param {Target} target
 * @param {string} text
 */
export function objectLink({resource, namespace, name}, text, tab = '') {
  return resources.has(resource) ? h('a', {href: linkTo(resources.get(resource), {namespace, name}, tab)}, text) : text;
}

/**
 * @param {Outcome} outcome
 * @param {boolean} isDone false for a dry run
 */
function lists({restored = [], failed = [], warnings = []}, isDone) {
  /** @type {(title: string, items: unknown[]) => unknown} */
  const list = (title, items) => items.length > 0 && h('div', null, h('h3', null, title), h('ul', {tabindex: 0}, items.map(item => h('li', null, item))));
  return [
    warnings.map(text => h('p.warning', null, text)),
    list(`${plural(failed.length, 'object')} ${isDone ? 'could not' : 'cannot'} be restored`, failed.map(own => [own.object, h('div.bad', null, own.reason)])),
    list(`${plural(restored.length, 'object')} ${isDone ? 'restored' : 'to restore'}`,
      [...restored].sort((a, b) => (b.notes?.length ?? 0) - (a.notes?.length ?? 0))
        .map(own => [own.object, own.notes?.map(note => h('div.muted', null, note))])),
  ];
}

/**
 * Shows a dry run, and after a confirmation goes back to the state before a change.
 * @param {Target} target
 * @param {{revision: number, verb: string}} change
 * @param {HTMLElement} report gets the result
 * @param {() => void} done
 */
async function undo(target, {revision, verb}, report, done) {
  /** @type {(options: object) => Promise<Outcome>} */
  const send = options => json(`${historyPath(target)}/undo`, {method: 'POST', body: {revision, ...options}});
  const [content, title] = [h('div.stack.preview'), `${kindOf(target)} ${target.name}`];
  const preview = async () => {
    const outcome = await send({dryRun: true});
    fill(content, lists(outcome, false), changeView(target.resource, outcome.before, outcome.after));
    return outcome;
  };
  let planned = await preview();
  if (!report.isConnected) return;
  const isRestore = verb === 'delete';
  const [label, result] = isRestore ? ['Restore', 'Restored'] : ['Undo', 'Undone'];
  fill(report);
  confirm(isRestore ? `Restore ${title}` : `Undo changes of ${title}`, content, label, async (/** @type {(text: string) => void} */ progress) => {
    progress(isRestore ? 'Restoring. This may take a minute, and continues if you close the dialog.' : '');
    try {
      const outcome = await send({resourceVersion: planned.resourceVersion ?? undefined});
      const isPartial = !!outcome.failed?.length;
      fill(report, h('div.panel.stack.outcome', null,
        h(isPartial ? 'p.bad' : 'p.good', null, `${result}${isPartial ? ' in part' : ''}: `, objectLink(target, title)), lists(outcome, true))).scrollIntoView({block: 'nearest'});
      done();
    } catch (/** @type {any} */ error) {
      progress('');
      fill(report, h('p.error', null, error.message));
      if (error.code !== 409) throw error;
      planned = await preview();
      throw new Error('The object has changed in the meantime, so nothing was done. Check the new preview, and confirm again.', {cause: error});
    }
  });
}

/**
 * Returns a button that starts an undo.
 * @param {string} label
 * @param {Parameters<typeof undo>} request
 */
export function undoButton(label, ...request) {
  const [, , report] = request;
  const button = h('button', {onclick: async () => {
    button.disabled = true;
    await undo(...request).catch(error => fill(report, h('p.error', null, error.message)).scrollIntoView({block: 'nearest'}));
    button.disabled = false;
  }}, label);
  return button;
}
