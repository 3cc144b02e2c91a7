// The first page of the applications: each namespace with its state.

import {json, linkTo, resources} from './api.js';
import {applications} from './application.js';
import {h, throttled} from './dom.js';
import {ROLLOUTS} from './health.js';
import {update} from './poll.js';
import {distinct, findProblems, watchLists} from './problems.js';
import {plural} from './units.js';

/** @typedef {{name: string, workloads: number, pods: number, problems: import('./problems.js').Problem[]}} State */

const SHOWN_PROBLEMS = 3;

/**
 * Returns the states, first those with problems and last the empty ones.
 * @param {string[]} names
 * @param {import('./problems.js').Lists} lists
 */
function statesOf(names, lists) {
  /** @type {Map<string, State>} */
  const states = new Map(names.map(name => [name, {name, workloads: 0, pods: 0, problems: []}]));
  for (const id of ['pods', ...ROLLOUTS]) {
    for (const row of lists.get(resources.get(id))?.rows.values() ?? []) {
      const state = states.get(row.object.metadata.namespace);
      if (state) state[id === 'pods' ? 'pods' : 'workloads'] += 1;
    }
  }
  distinct(findProblems(lists)).forEach(own => states.get(own.metadata.namespace)?.problems.push(own));
  return [...states.values()].sort((a, b) => +!a.problems.length - +!b.problems.length || +!a.pods - +!b.pods);
}

/**
 * @param {State} state
 * @param {boolean} isComplete false if some objects could not be listed
 */
const card = ({name, workloads, pods, problems}, isComplete) =>
  h('a.panel', {href: linkTo(resources.get('namespaces'), {namespace: '', name}, 'applications')}, h('h2', null, name),
    isComplete && h('p.muted', null, workloads + pods ? `${plural(workloads, 'workload')}, ${plural(pods, 'pod')}` : 'No workloads'),
    isComplete && pods > 0 && !problems.length && h('p.good', null, 'Nothing is wrong.'),
    problems.slice(0, SHOWN_PROBLEMS).map(({resource, metadata, problem}) => h('p.bad', null, `${resource.kind} ${metadata.name}: ${problem}`)),
    problems.length > SHOWN_PROBLEMS && h('p.bad', null, `and ${plural(problems.length - SHOWN_PROBLEMS, 'more problem')}`));

/** @param {{namespace: string, signal: AbortSignal}} context */
export async function applicationsPage({namespace, signal}) {
  if (namespace) return [h('h1', null, `Applications in ${namespace}`), applications(namespace, signal)];
  /** @type {{items: any[]}} */
  const {items} = await json('/api/v1/namespaces', {signal}).catch(error => error.code === 403 ? {items: []} : Promise.reject(error));
  const element = h('div.stack', null, h('p.muted', null, items.length ? 'Loading…' : 'You may not list namespaces: enter one above.'));
  if (items.length) {
    const lists = watchLists('', signal, throttled(() => {
      if (![...lists.values()].every(Boolean)) return;
      const failed = [...lists].filter(([resource, list]) => resource.isNamespaced && list?.error).map(([resource]) => resource.resource);
      update(element, failed.length > 0 && h('p.muted', null, `The states are incomplete: cannot list ${failed.join(', ')} in all namespaces.`),
        h('div.cards.wide.names', null, statesOf(items.map(item => item.metadata.name), lists).map(state => card(state, !failed.length))));
    }, 300));
  }
  return [h('h1', null, 'Applications'), element];
}
