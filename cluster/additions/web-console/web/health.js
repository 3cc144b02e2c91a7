// Decides from the columns of `kubectl get` whether an object has a problem, and asks the server for its cause.

import {advice} from './advice.js';
import {json, pathOf} from './api.js';
import {h} from './dom.js';
import {plural} from './units.js';

/** Resources with rollouts. Their columns do not show an unfinished one, so their rows need the whole object. */
export const ROLLOUTS = ['deployments.apps', 'statefulsets.apps', 'daemonsets.apps'];

const lacksReady = ready => { const [has, wants] = `${ready}`.split('/'); return +has < +wants && `${ready} ready`; };

/** Old pods that a partition or the strategy OnDelete keeps are intended. */
function hasOldPods({spec: {updateStrategy}, status = {}}) {
  const old = (status.replicas ?? status.currentNumberScheduled) - (status.updatedReplicas ?? status.updatedNumberScheduled ?? 0);
  return updateStrategy?.type !== 'OnDelete' && old > (updateStrategy?.rollingUpdate?.partition ?? 0) && `unfinished rollout, ${plural(old, 'old pod')}`;
}

/** For each resource that the server can explain: its problem, given a function that returns the cell of a column. */
export const PROBLEMS = {
  'nodes': cell => !cell('Status').startsWith('Ready') && cell('Status'),
  'deployments.apps': cell => lacksReady(cell('Ready')),
  'statefulsets.apps': cell => lacksReady(cell('Ready')),
  'daemonsets.apps': cell => lacksReady(`${cell('Ready')}/${cell('Desired')}`),
  'jobs.batch': cell => cell('Status') === 'Failed' && 'Failed',
  'persistentvolumeclaims': cell => cell('Status') !== 'Bound' && cell('Status'),
  'pods': cell => cell('Status') === 'Running' ? lacksReady(cell('Ready')) : !['Completed', 'Succeeded'].includes(cell('Status')) && cell('Status'),
};

export const canExplain = resource => resource.id in PROBLEMS || ['services', 'namespaces', 'replicasets.apps', 'ingresses.networking.k8s.io',
  ...['gateways', 'httproutes', 'grpcroutes'].map(name => `${name}.gateway.networking.k8s.io`)].includes(resource.id);

export const problemOf = (resource, columns, row) =>
  PROBLEMS[resource.id]?.(name => row.cells[columns.findIndex(column => column.name === name)] ?? '') ||
  (ROLLOUTS.includes(resource.id) && hasOldPods(row.object));

/** Returns the answer of `trireme why` as elements. */
export async function why(resource, metadata, signal) {
  try {
    const {chain, state, help, log} = await json(`${pathOf(resource, metadata, '/trireme/v1')}/why`, {signal});
    const text = chain.length > 1 ? `${chain.slice(1).join(' > ')}: ${state}` : state[0].toUpperCase() + state.slice(1);
    return [h(help ? 'p.bad' : 'p.good', null, text), log && h('pre.last-lines', null, log.join('\n')), help && advice(help)];
  } catch (error) {
    return [h('p.muted', null, error.message)];
  }
}
