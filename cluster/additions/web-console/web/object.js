// The page of one object: its actions and tabs.

import {actions} from './actions.js';
import {json, linkTo, pathOf, selectorText, watch} from './api.js';
import {PARTS, applications} from './application.js';
import {errorBox, fill, h, throttled} from './dom.js';
import {editor} from './editor.js';
import {history, missingObject} from './history.js';
import {logs} from './logs.js';
import {may} from './permissions.js';
import {summary} from './summary.js';
import {terminal} from './terminal.js';

const POD_OWNERS = ['deployments.apps', 'statefulsets.apps', 'daemonsets.apps', 'replicasets.apps', 'jobs.batch', 'services'];

/** Returns the parameters of a list of the object's pods, if it has any. */
function podsOf(resource, {metadata, spec}) {
  if (resource.id === 'nodes') return {fieldSelector: `spec.nodeName=${metadata.name}`};
  const labelSelector = POD_OWNERS.includes(resource.id) && selectorText(spec.selector);
  return labelSelector && {namespace: metadata.namespace, labelSelector};
}

/** Returns the tabs that an object has and the user may open. */
export async function tabNames(resource, object) {
  const [{metadata}, isPod] = [object, resource.id === 'pods'];
  const [Logs, Terminal] = await Promise.all([
    (isPod || podsOf(resource, object)) && may('get', 'pods/log', {namespace: metadata.namespace}), isPod && may('create', 'pods/exec', metadata)]);
  const tabs = {Summary: true, YAML: true, Logs, Terminal, Application: PARTS.includes(resource.id), Applications: resource.id === 'namespaces', History: true};
  return Object.keys(tabs).filter(name => tabs[name]);
}

export async function objectPage(resource, key, tab, signal) {
  const target = {resource: resource.id, ...key};
  let object = await json(pathOf(resource, key), {signal}).catch(failure => failure.code === 404 ? null : Promise.reject(failure));
  if (!object) return missingObject(target, signal);
  const [pods, buttons, error, listeners] = [podsOf(resource, object), h('div.bar'), errorBox(), []];
  const isPod = resource.id === 'pods';
  const source = isPod ? {namespace: key.namespace, pod: key.name} : resource.id === 'nodes' ? {node: key.name} : pods;
  const tabs = {
    Summary: () => summary(resource, object, pods, listeners, signal),
    YAML: async () => editor(pathOf(resource, key), resource.verbs.includes('update') && await may('update', resource.id, key), signal),
    Logs: () => logs(source, signal),
    Terminal: () => terminal(object, signal),
    Application: () => applications(key.namespace, signal, `${resource.kind}/${key.name}`),
    Applications: () => applications(key.name, signal),
    History: () => history(target, listeners, signal),
  };
  const [names, createButtons] = await Promise.all([tabNames(resource, object), actions(resource, () => object, error)]);
  const current = names.find(name => name.toLowerCase() === tab) ?? 'Summary';
  const showActions = () => {
    const all = createButtons();
    if (all.map(button => button.textContent).join('') !== buttons.textContent) fill(buttons, all);
  };
  const render = throttled(() => { showActions(); listeners.forEach(listener => listener(object)); }, 300);
  watch(resource, {namespace: key.namespace, fieldSelector: `metadata.name=${key.name.replace(/[\\,=]/g, '\\$&')}`, isWhole: true}, signal, list => {
    const [row] = list.rows.values();
    error.textContent = list.error ? `This page is not updated. ${list.error.message}` : row ? '' : 'This object has been deleted.';
    object = row?.object ?? object;
    render();
  });
  showActions();
  const link = name => h('a', {href: linkTo(resource, key, name.toLowerCase()), 'aria-current': name === current && 'page'}, name);
  return [
    h('div.bar', null, h('div.grow', null, h('span.muted', null, h('a', {href: `#/${resource.id}`}, resource.kind), key.namespace && ` in ${key.namespace}`),
      h('h1', null, key.name)), buttons),
    error, h('nav.tabs', {'aria-label': 'Views of the object'}, names.map(link)), await tabs[current](),
  ];
}
