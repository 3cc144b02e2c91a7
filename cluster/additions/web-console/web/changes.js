// Shows the difference between two versions of an object, as YAML.

import {diff} from './diff.js';
import {h} from './dom.js';
import {showDiff} from './editor.js';

/** @param {unknown} value @returns {value is Record<string, any>} */
const isNested = value => typeof value === 'object' && value !== null && Object.keys(value).length > 0;

/**
 * Returns a scalar, in quotes if it could be taken for another.
 * @param {unknown} value
 */
const scalar = value => typeof value === 'string' && /^[a-z/(][\w ./@=+,():-]*$/i.test(value) &&
  !/^(true|false|null|yes|no|on|off|y|n)$|: |[: ]$/i.test(value) ? value : JSON.stringify(value);

/**
 * Returns the lines of an object or array, with sorted keys.
 * @param {Record<string, any>} parent
 * @returns {string[]}
 */
export function yamlLines(parent) {
  const isList = Array.isArray(parent);
  return (isList ? Object.keys(parent) : Object.keys(parent).sort()).flatMap(key => {
    const [value, label] = [parent[key], isList ? '-' : `${scalar(key)}:`];
    if (typeof value === 'string' && value.includes('\n')) {
      return [`${label} ${value.endsWith('\n') ? '|' : '|-'}`, ...value.replace(/\n$/, '').split('\n').map(line => `  ${line}`)];
    }
    if (!isNested(value)) return [`${label} ${scalar(value)}`];
    const lines = yamlLines(value);
    if (isList) return lines.map((line, index) => `${index ? ' ' : '-'} ${line}`);
    return [label, ...Array.isArray(value) ? lines : lines.map(line => `  ${line}`)];
  });
}

/**
 * Returns the paths of the fields that differ.
 * @param {any} before
 * @param {any} after
 * @returns {string[]}
 */
export function changedFields(before, after, path = '') {
  if (![before, after].every(value => value && typeof value === 'object')) return JSON.stringify(before) === JSON.stringify(after) ? [] : [path];
  return [...new Set([...Object.keys(before), ...Object.keys(after)])]
    .flatMap(key => changedFields(before[key], after[key], Array.isArray(before) ? `${path}[${key}]` : path ? `${path}.${key}` : key));
}

/**
 * Returns a Secret without its values. Those that differ from `earlier` are marked. Tools such as `kubectl apply` keep a copy of the
 * values in an annotation, so annotations with JSON are hidden, too.
 * @param {any} secret
 * @param {any} [earlier]
 */
function masked(secret, earlier) {
  const copy = structuredClone(secret);
  /** @type {(values: any, old: any, isSecret: (value: string) => boolean) => void} */
  const hide = (values, old, isSecret) => Object.keys(values ?? {}).filter(key => isSecret(values[key]))
    .forEach(key => { values[key] = old && Object.hasOwn(old, key) && old[key] !== values[key] ? '(hidden, changed)' : '(hidden)'; });
  ['data', 'stringData'].forEach(field => hide(copy?.[field], earlier?.[field], () => true));
  hide(copy?.metadata?.annotations, earlier?.metadata?.annotations, value => value.trimStart().startsWith('{'));
  return copy;
}

/**
 * Returns the lines of both versions, each after ' ', '-' or '+'. Only those from the first to the last change are compared.
 * @param {any} before
 * @param {any} after
 */
function changedLines(before, after) {
  const [old, now] = [before, after].map(object => object ? yamlLines(object) : []);
  let [start, end] = [0, 0];
  const shorter = Math.min(old.length, now.length);
  while (start < shorter && old[start] === now[start]) start++;
  while (start + end < shorter && old.at(-1 - end) === now.at(-1 - end)) end++;
  // The last line is a marker, as `diff` drops white space at the end.
  const [removed, added] = [old, now].map(lines => [...lines.slice(start, lines.length - end), '.'].join('\n'));
  const middle = diff(removed, added).filter(line => line.slice(1) !== '.');
  return [...old.slice(0, start).map(line => ` ${line}`), ...middle, ...old.slice(old.length - end).map(line => ` ${line}`)];
}

/**
 * Returns the diff of two versions, of which one may be absent. Values of a Secret appear only on request.
 * @param {string} resource
 * @param {any} before
 * @param {any} after
 */
export function changeView(resource, before, after) {
  const lines = h('pre.diff.panel', {tabindex: 0, role: 'region', 'aria-label': 'Changes'});
  const choice = resource === 'secrets' && h('input', {type: 'checkbox', onchange: () => show()});
  const show = () => showDiff(lines, choice && !choice.checked ? changedLines(masked(before), masked(after, before)) : changedLines(before, after));
  show();
  return [lines, choice && h('label.choice', null, choice, 'Show the values (in base64)')];
}
