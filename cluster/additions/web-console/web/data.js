// The keys of a Secret or a ConfigMap. A value of a Secret enters the page only on request.

import {bytes, fill, h, section, table} from './dom.js';

/** @param {string} base64 */
export const decoded = base64 => Uint8Array.from(atob(base64), character => character.charCodeAt(0));

/** @param {Uint8Array} value */
function valueView(value) {
  try {
    return h('pre.value', null, new TextDecoder('utf-8', {fatal: true}).decode(value));
  } catch {
    return [h('span.muted', null, 'Binary data, in base64:'), h('pre.value', null, btoa(Array.from(value, byte => String.fromCharCode(byte)).join('')))];
  }
}

/**
 * Returns a function that creates the section for a version of the object. Requested values stay visible in later versions.
 * @param {boolean} isSecret
 */
export function dataSection(isSecret) {
  const requested = new Set();
  /** @type {(key: string, value: Uint8Array) => unknown[]} */
  const cells = (key, value) => {
    if (!isSecret) return [key, bytes(value.length), valueView(value)];
    const [view, button] = [h('div'), h('button', {onclick: () => { if (!requested.delete(key)) requested.add(key); show(); }})];
    const show = () => {
      fill(view, requested.has(key) ? valueView(value) : h('span.muted', null, 'Hidden'));
      button.textContent = requested.has(key) ? 'Hide' : 'Show';
      button.ariaLabel = `${button.textContent} ${key}`;
    };
    show();
    return [key, bytes(value.length), h('div.secret', null, view, button)];
  };
  return (/** @type {{data?: Record<string, string>, binaryData?: Record<string, string>}} */ {data = {}, binaryData = {}}) => {
    const rows = [...Object.entries(data).map(([key, text]) => cells(key, isSecret ? decoded(text ?? '') : new TextEncoder().encode(text))),
      ...Object.entries(binaryData).map(([key, text]) => cells(key, decoded(text ?? '')))];
    return section('Data', rows.length ? h('div.data', null, table(['Key', 'Size', 'Value'], rows)) : h('p.muted', null, 'None.'));
  };
}
