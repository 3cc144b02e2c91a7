// Watches the objects that can have a problem, for the overview and the list of applications.

import {resources, watch} from './api.js';
import {findApplications} from './application_graph.js';
import {PROBLEMS, ROLLOUTS, problemOf} from './health.js';

/**
 * @typedef {{rows: Map<string, any>, columns: any[], error: import('./poll.js').Failure | null}} List
 * @typedef {Map<any, List | null>} Lists by resource; null until the first response
 * @typedef {{resource: any, metadata: any, problem: string}} Problem
 */

const ROUTING = ['ingresses.networking.k8s.io', 'httproutes.gateway.networking.k8s.io', 'services'];

/**
 * Returns the lists, which it keeps current.
 * @param {string} namespace
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export function watchLists(namespace, signal, changed) {
  /** @type {Lists} */
  const lists = new Map([...Object.keys(PROBLEMS), ...ROUTING].filter(id => resources.has(id)).map(id => [resources.get(id), null]));
  lists.forEach((_, resource) => {
    const selection = {namespace, labelSelector: '', fieldSelector: '', isWhole: [...ROLLOUTS, ...ROUTING].includes(resource.id)};
    watch(resource, selection, signal, (/** @type {List} */ list) => { lists.set(resource, list); changed(); });
  });
  return lists;
}

/**
 * Returns the problems of routes, by the rules of the picture. Pods are left out: their workloads report them.
 * @param {Lists} lists
 * @returns {Problem[]}
 */
function ofRoutes(lists) {
  const loaded = [...lists].filter(([resource, list]) => ROUTING.includes(resource.id) && list?.columns.length);
  /** @type {Map<string, Record<string, any[]>>} */
  const namespaces = new Map();
  for (const [resource, list] of loaded) {
    for (const row of list?.rows.values() ?? []) {
      const kinds = namespaces.get(row.object.metadata.namespace) ?? Object.fromEntries(loaded.map(([own]) => [own.kind, []]));
      namespaces.set(row.object.metadata.namespace, kinds);
      kinds[resource.kind].push(row);
    }
  }
  return [...namespaces.values()].flatMap(kinds => findApplications(kinds).flatMap(application => application.boxes)
    .filter(box => box.health === 'bad' && !box.isMissing).map(({target, state}) => ({
      resource: loaded.find(([own]) => own.kind === target.kind)?.[0],
      metadata: kinds[target.kind].find(row => row.object.metadata.name === target.name).object.metadata,
      problem: state,
    })));
}

/**
 * @param {Lists} lists
 * @returns {Problem[]}
 */
export const findProblems = lists => [...lists].flatMap(([resource, list]) => [...list?.rows.values() ?? []]
  .map(row => ({resource, metadata: row.object.metadata, problem: problemOf(resource, list?.columns, row)})).filter(own => own.problem)).concat(ofRoutes(lists));

/**
 * Leaves out the pods whose workload is among the problems.
 * @param {Problem[]} problems
 */
export function distinct(problems) {
  const listed = new Set(problems.map(({resource, metadata}) => `${resource.kind}/${metadata.namespace}/${metadata.name}`));
  return problems.filter(({resource, metadata: {namespace, labels, ownerReferences}}) => {
    const owner = resource.id === 'pods' && ownerReferences?.find((/** @type {any} */ own) => own.controller);
    if (!owner) return true;
    // A Deployment names its ReplicaSets after itself and this hash.
    const suffix = `-${labels?.['pod-template-hash']}`;
    const isOfDeployment = owner.kind === 'ReplicaSet' && owner.name.endsWith(suffix);
    return !listed.has(isOfDeployment ? `Deployment/${namespace}/${owner.name.slice(0, -suffix.length)}` : `${owner.kind}/${namespace}/${owner.name}`);
  });
}
