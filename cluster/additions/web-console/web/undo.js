// Undoes a change or restores a deleted object. Nothing changes before the user has seen the result of a dry run.

import {json, linkTo, resources} from './api.js';
import {changeView} from './changes.js';
import {inCluster} from './cluster.js';
import {confirm, fill, h, throttled} from './dom.js';
import {may} from './permissions.js';
import {plural, timeAndAge} from './units.js';

/**
 * @typedef {{resource: string, namespace?: string, name: string}} Target `resource` is a name such as `deployments.apps`.
 * @typedef {{before: any, after: any, resourceVersion: string | null, restored?: {object: string, notes?: string[]}[],
 *   failed?: Omission[], skipped?: Omission[], blocked?: Omission[], warnings?: string[], plan?: string, needs?: string[],
 *   changes?: {revision: number, verb: string, user: string, time: string}[]}} Outcome
 * @typedef {{object: string, reason: string}} Omission An object that is not restored.
 * @typedef {Record<string, string | boolean | undefined>} Options
 */

/** @type {Record<string, string>} */
const OPTION_LABELS = {
  as: 'Restore beside the original, under this name (optional)',
  intoNewNamespace: 'Restore into the new namespace of the same name. Its users can then read these objects and their data',
  swapVolumes: 'Swap the volumes: replace the existing claims, and restart their pods',
  existing: 'Existing objects that differ from the deleted ones',
  partial: 'Continue without the blocked objects',
};
const PREVIEW_DELAY_MS = 400;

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
function lists({restored = [], failed = [], skipped = [], blocked = [], changes = [], warnings = []}, isDone) {
  /** @type {(title: string, items: unknown[]) => unknown} */
  const list = (title, items) => items.length > 0 && h('div', null, h('h3', null, title), h('ul', {tabindex: 0}, items.map(item => h('li', null, item))));
  /** @type {(omissions: Omission[], tag: string) => unknown[]} */
  const reasons = (omissions, tag) => omissions.map(own => [own.object, h(tag, null, own.reason)]);
  return [
    list(isDone ? 'Taken back' : 'To take back', changes.map(({revision, verb, user, time}) =>
      [verb === 'delete' ? 'The deletion' : 'The change', user && ` by ${user}`, time && ` at ${timeAndAge(time)}`, `, revision ${revision}`])),
    warnings.map(text => h('p.warning', null, text)),
    list(`${plural(blocked.length, 'object')} blocked`, reasons(blocked, 'div.bad')),
    list(`${plural(failed.length, 'object')} ${isDone ? 'could not' : 'cannot'} be restored`, reasons(failed, 'div.bad')),
    list(`${plural(restored.length, 'object')} ${isDone ? 'restored' : 'to restore'}`,
      [...restored].sort((a, b) => (b.notes?.length ?? 0) - (a.notes?.length ?? 0))
        .map(own => [own.object, own.notes?.map(note => h('div.muted', null, note))])),
    list(`${plural(skipped.length, 'object')} skipped`, reasons(skipped, 'div.muted')),
  ];
}

/**
 * Returns the labelled control of an option.
 * @param {string} name
 * @param {(value: string | boolean) => void} set
 */
function control(name, set) {
  const label = OPTION_LABELS[name] ?? name;
  /** @param {{target: HTMLInputElement}} event */
  const oninput = ({target}) => set(target.type === 'checkbox' ? target.checked : target.value.trim());
  if (name === 'as') return h('label', null, label, h('input', {name, oninput, autocomplete: 'off', spellcheck: 'false'}));
  if (name !== 'existing') return h('label.choice', null, h('input', {name, oninput, type: 'checkbox'}), label);
  const choices = [['', 'Choose'], ['keep', 'Keep them'], ['replace', 'Replace them']];
  return h('label', null, label, h('select', {name, oninput}, choices.map(([value, text]) => h('option', {value}, text))));
}

/** The options of an undo, and the dry run with them. */
class Preview {
  /** @type {Options} has a key for each option that was offered */
  options = {};
  /** @type {Outcome | undefined} absent unless the dry run with the current options has succeeded */
  planned;
  controls = h('fieldset.stack');
  result = h('div.stack.preview');
  /** Called when `isReady` may have changed. */
  onchange = () => {};
  #isLoading = false;
  #loadSoon = throttled(() => this.load(), PREVIEW_DELAY_MS);

  /**
   * @param {string} resource
   * @param {(options: Options) => Promise<Outcome>} send
   */
  constructor(resource, send) {
    this.resource = resource;
    this.send = send;
  }

  get isReady() {
    return !!this.planned && !this.planned.needs?.length;
  }

  /**
   * Adds the control of an option. It stays, so that the user can take the choice back.
   * @param {string} name
   */
  offer(name) {
    if (name in this.options) return;
    this.options[name] = undefined;
    this.controls.append(control(name, value => {
      [this.options, this.planned] = [{...this.options, [name]: value || undefined}, undefined];
      this.onchange();
      this.#loadSoon();
    }));
  }

  /** Shows the dry run or its error. Only one runs at a time, and it is repeated if the options have changed meanwhile. */
  async load() {
    if (this.#isLoading || this.planned) return;
    this.#isLoading = true;
    const {options} = this;
    const outcome = await this.send({...options, dryRun: true}).catch((/** @type {Error} */ error) => error);
    this.#isLoading = false;
    if (options !== this.options) this.#loadSoon();
    else if (outcome instanceof Error) fill(this.result, h('p.error', {role: 'alert'}, outcome.message));
    else {
      this.planned = outcome;
      outcome.needs?.forEach(name => this.offer(name));
      fill(this.result, lists(outcome, false), changeView(this.resource, outcome.before, outcome.after));
    }
    this.onchange();
  }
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
  const [preview, title, isRestore] = [new Preview(target.resource, send), `${kindOf(target)} ${target.name}`, verb === 'delete'];
  if (isRestore) preview.offer('as');
  await preview.load();
  if (!report.isConnected) return;
  const [label, result] = isRestore ? ['Restore', 'Restored'] : ['Undo', 'Undone'];
  fill(report);
  const content = [inCluster(target.namespace), preview.controls, preview.result];
  const enable = confirm(isRestore ? `Restore ${title}` : `Undo changes of ${title}`, content, label, async (/** @type {(text: string) => void} */ progress) => {
    progress(isRestore ? 'Restoring. This may take a minute, and continues if you close the dialog.' : '');
    const {options, planned, controls} = preview;
    controls.disabled = true;
    try {
      const outcome = await send({...options, plan: planned?.plan, resourceVersion: planned?.resourceVersion ?? undefined});
      const isPartial = !!(outcome.failed?.length || outcome.blocked?.length);
      const name = String(options.as ?? target.name);
      fill(report, h('div.panel.stack.outcome', null,
        h(isPartial ? 'p.bad' : 'p.good', null, `${result}${isPartial ? ' in part' : ''}: `, objectLink({...target, name}, `${kindOf(target)} ${name}`)),
        lists(outcome, true))).scrollIntoView({block: 'nearest'});
      done();
    } catch (/** @type {any} */ error) {
      progress('');
      fill(report, h('p.error', null, error.message));
      // An interrupted restore changes the plan, too.
      preview.planned = undefined;
      await preview.load();
      controls.disabled = false;
      if (error.code !== 409) throw error;
      throw new Error('The cluster has changed in the meantime, so nothing was done. Check the new preview, and confirm again.', {cause: error});
    }
  });
  preview.onchange = () => enable(preview.isReady);
  preview.onchange();
}

/**
 * Returns a button that starts an undo. It appears if the user may write the object.
 * @param {string} label
 * @param {Parameters<typeof undo>} request
 */
export function undoButton(label, ...request) {
  const [{resource, namespace, name}, {verb}, report] = request;
  const button = h('button', {hidden: true, onclick: async () => {
    button.disabled = true;
    await undo(...request).catch(error => fill(report, h('p.error', null, error.message)).scrollIntoView({block: 'nearest'}));
    button.disabled = false;
  }}, label);
  (verb === 'delete' ? may('create', resource, {namespace}) : may('update', resource, {namespace, name})).then(isAllowed => { button.hidden = !isAllowed; });
  return button;
}
