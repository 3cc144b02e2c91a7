// Edits an object as YAML, or creates one. Nothing is saved before the server has shown its result in a dry run.

import {discover, linkTo, pathOf, resourceOf, send} from './api.js';
import {diff, merge} from './diff.js';
import {errorBox, fill, h} from './dom.js';
import {topField, yamlView} from './yaml_view.js';

const YAML = 'application/yaml';
const CONTEXT_LINES = 2;

const withoutManagedFields = text => text.replace(/^ {2}managedFields:\n(?: {2}[ -].*\n)*/m, '');

export function showDiff(element, lines) {
  const isNear = index => lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(line => line[0] !== ' ');
  const shown = lines.flatMap((line, index) => isNear(index) ? [line] : index > 0 && isNear(index - 1) ? [' …'] : [])
    .map(line => h(`div.${{'+': 'good', '-': 'bad', ' ': 'muted'}[line[0]]}`, null, line));
  fill(element, shown.length ? shown : 'Nothing would change.').hidden = false;
}

/**
 * `request` returns the path and method for a text, and `saved` gets the stored object, and `read` returns its newest text. Returns the
 * elements, and a function that sets the stored text.
 */
function form(request, saved, read, mayWrite = true) {
  const [error, changes, status] = [errorBox(), h('pre.diff.panel', {hidden: true, tabindex: 0, 'aria-label': 'Changes'}), h('span.good', {role: 'status'})];
  const text = h('textarea', {spellcheck: 'false', wrap: 'off', readonly: !mayWrite, 'aria-label': 'YAML',
    oninput: () => { save.disabled = changes.hidden = true; status.textContent = ''; }});
  const view = yamlView(text);
  let stored = '';
  const submit = async (body, dryRun, accept) => {
    const {path, method} = await request(body);
    return send(`${path}?fieldManager=console&fieldValidation=Strict${dryRun ? '&dryRun=All' : ''}`, {method, body, type: YAML, accept});
  };
  // Others, such as controllers, change the object while it is edited.
  const merging = (work, attempts = 3) => work().catch(async failure => {
    if (failure.code !== 409 || !read || !attempts) throw failure;
    const newest = withoutManagedFields(await read());
    const merged = merge(stored, text.value, newest);
    if (!merged) throw failure;
    stored = newest;
    view.setText(merged);
    return merging(work, attempts - 1);
  });
  const guarded = work => () => merging(work).then(() => { error.textContent = ''; }, failure => {
    error.textContent = failure.message + (failure.code === 409 && stored ? '\nYour text is unchanged. Copy it, and reload the page to get the new version.' : '');
  });
  const preview = guarded(async () => {
    const body = text.value;
    // Errors are read from the request in JSON.
    await submit(body, true);
    showDiff(changes, diff(stored, withoutManagedFields(await (await submit(body, true, YAML)).text())));
    save.disabled = body !== text.value;
  });
  const save = h('button.primary', {disabled: true, onclick: guarded(async () => {
    await saved(await (await submit(text.value)).json());
    save.disabled = changes.hidden = true;
    status.textContent = 'Saved.';
  })}, 'Save');
  text.addEventListener('keydown', event => { if (mayWrite && event.key === 'Enter' && (event.ctrlKey || event.metaKey)) preview(); });
  const controls = mayWrite ? [h('button', {onclick: preview}, 'Preview changes'), save, status] : h('span.muted', null, 'You may not change this object.');
  const elements = [view.elements, changes, error, h('div.bar', null, controls)];
  return [elements, yaml => view.setText(stored = withoutManagedFields(yaml))];
}

export async function editor(path, mayWrite, signal) {
  const read = async () => (await send(path, {accept: YAML, signal})).text();
  const load = async () => setText(await read());
  const [elements, setText] = form(() => ({path, method: 'PUT'}), load, read, mayWrite);
  await load();
  return elements;
}

export function creator({namespace}) {
  const request = async text => {
    if (/\S[^]*^---/m.test(text)) throw new Error('Enter one object at a time.');
    await discover();
    const resource = resourceOf({apiVersion: topField(text, 'apiVersion'), kind: topField(text, 'kind')});
    if (!resource) throw new Error('The cluster has no resource with this apiVersion and kind.');
    const version = topField(text, 'apiVersion');
    const metadata = text.match(/^metadata:.*\n?(?:[ \t].*\n?)*/m)?.[0] ?? '';
    const own = metadata.match(/[\s{,]namespace:[ \t]*["']?([\w-]+)/)?.[1];
    return {path: pathOf(resource, {namespace: own || namespace || 'default'}, `/${resource.group ? 'apis' : 'api'}/${version}`), method: 'POST'};
  };
  const [elements] = form(request, object => { location.hash = linkTo(resourceOf(object), object.metadata); });
  return [h('h1', null, 'Create an object'), elements];
}
