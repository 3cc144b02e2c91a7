// The columns CPU and Memory in lists of pods and nodes, and Used in lists of claims.

import {json, pathOf, query} from './api.js';
import {bytes} from './dom.js';
import {poll} from './poll.js';
import {cores, quantity} from './units.js';

export const METRICS = '/apis/metrics.k8s.io/v1beta1';
export const TIMING = {interval: 15000, timeout: 60000};

/**
 * @param {any} metrics of a pod or node
 * @param {string} resource
 * @returns {number}
 */
export const used = (metrics, resource) =>
  (metrics.containers ?? [metrics]).reduce((/** @type {number} */ total, /** @type {any} */ own) => total + quantity(own.usage[resource] ?? 0), 0);

/** @param {any} object */
const keyOf = ({metadata}) => `${metadata.namespace}/${metadata.name}`;

/**
 * Returns the bytes in the local volume of a claim, or -1. The message of the condition starts with them.
 * @param {any} row
 */
function usedByClaim(row) {
  const usage = row.object.status?.conditions?.find((/** @type {any} */ own) => own.type === 'trireme.io/Usage');
  return usage?.message ? quantity(usage.message.split(' ')[0]) : -1;
}

/**
 * Returns the columns, each with its text in a row and the value to sort by. Calls `changed` when they have new values.
 * @param {any} resource
 * @param {{namespace?: string, labelSelector?: string}} selection
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export function usageColumns(resource, {namespace, labelSelector}, signal, changed) {
  if (resource.id === 'persistentvolumeclaims') {
    return [{name: 'Used', order: usedByClaim, text: (/** @type {any} */ row) => usedByClaim(row) < 0 ? '–' : bytes(usedByClaim(row))}];
  }
  if (!['pods', 'nodes'].includes(resource.id)) return [];
  const path = `${pathOf(resource, {namespace}, METRICS)}?${query({labelSelector})}`;
  const state = poll(async own => new Map((await json(path, {signal: own})).items.map((/** @type {any} */ item) => [keyOf(item), item])), TIMING, signal, changed);
  return Object.entries({CPU: cores, Memory: bytes}).map(([name, format]) => {
    /** @param {any} row */
    const order = row => {
      const metrics = !state.error && state.value?.get(keyOf(row.object));
      return metrics ? used(metrics, name.toLowerCase()) : -1;
    };
    return {name, order, text: (/** @type {any} */ row) => order(row) < 0 ? '–' : format(order(row))};
  });
}
