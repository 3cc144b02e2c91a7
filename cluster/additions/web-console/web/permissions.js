// Asks the server for the user's permissions, so that pages offer no forbidden action.
// This is not a protection: the server authorizes each request. So an action is offered if its review fails.

import {json} from './api.js';

/** Time for which a review is reused, in milliseconds. */
const LIFETIME = 10000;
/** Time after which a page stops waiting for a review, in milliseconds. */
const TIMEOUT = 4000;
/** @type {Map<string, Promise<any>>} */
const reviews = new Map();

/**
 * Returns the status of a review; undefined if it has failed.
 * @param {string} kind
 * @param {object} spec
 */
function review(kind, spec) {
  const body = JSON.stringify({apiVersion: 'authorization.k8s.io/v1', kind, spec});
  if (!reviews.has(body)) {
    const send = () => json(`/apis/authorization.k8s.io/v1/${kind.toLowerCase()}s`, {method: 'POST', body, signal: AbortSignal.timeout(TIMEOUT)});
    // Browsers abort requests when the network changes, so there is a second attempt.
    reviews.set(body, send().catch(send).then(({status}) => status, () => undefined));
    setTimeout(() => reviews.delete(body), LIFETIME);
  }
  return reviews.get(body);
}

/**
 * @param {string} verb
 * @param {string} target such as `pods/log` or `deployments.apps`
 * @param {{namespace?: string | false, name?: string}} [key]
 * @returns {Promise<boolean>}
 */
export async function may(verb, target, {namespace, name} = {}) {
  const [id, subresource] = target.split('/');
  const [resource, ...group] = id.split('.');
  // A request for a Namespace is authorized inside of it.
  const scope = id === 'namespaces' ? name : namespace || undefined;
  const status = await review('SelfSubjectAccessReview', {resourceAttributes: {verb, group: group.join('.'), resource, subresource, namespace: scope, name}});
  return !status || !!status.allowed;
}

/**
 * Returns whether the user may create objects of any kind. Reviews do not count, as all users may create them.
 * @param {string} namespace
 */
export async function mayCreate(namespace) {
  /** @type {{incomplete: boolean, resourceRules?: {verbs: string[], resources?: string[]}[]} | undefined} */
  const status = await review('SelfSubjectRulesReview', {namespace});
  return !status || status.incomplete || status.resourceRules?.some(rule =>
    rule.verbs.some(verb => ['create', '*'].includes(verb)) && rule.resources?.some(name => !/reviews$|\//.test(name))) || may('create', '*.*');
}
