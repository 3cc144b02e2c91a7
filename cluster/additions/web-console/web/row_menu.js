// The actions and tabs of an object, opened from its row in a list.

import {actions} from './actions.js';
import {json, linkTo, pathOf} from './api.js';
import {fill, h} from './dom.js';
import {tabNames} from './object.js';

/**
 * @param {any} resource
 * @param {{namespace: string, name: string}} key
 * @param {HTMLElement} error shows failures
 */
export async function rowMenu(resource, key, error) {
  const [title, content] = [`${resource.kind} ${key.name}`, h('div.stack', null, h('p.muted', null, 'Loading…'))];
  // The capturing listener closes this dialog before an action opens its own.
  const dialog = h('dialog', {'aria-label': title, onclose: () => dialog.remove()},
    h('div.stack', null, h('div.bar', null, h('h2.grow.wrap', null, title), h('button', null, 'Close')), content));
  dialog.addEventListener('click', (/** @type {any} */ event) => event.target.matches('a, button') && dialog.close(), {capture: true});
  document.body.append(dialog);
  dialog.showModal();
  error.textContent = '';
  try {
    const object = await json(pathOf(resource, key));
    const [names, buttons] = await Promise.all([tabNames(resource, object), actions(resource, () => object, error)]);
    fill(content, h('div.bar.links', null, names.map(name => h('a', {href: linkTo(resource, key, name.toLowerCase())}, name))), h('div.bar', null, buttons()));
  } catch (/** @type {any} */ failure) {
    fill(content, h('p.error', {role: 'alert'}, failure.message));
  }
}
