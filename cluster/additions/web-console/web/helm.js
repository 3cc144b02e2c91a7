// The list of Helm releases. Helm stores each revision in a Secret: its labels have the state, and its data the chart.

import {json, linkTo, pathOf, resources, watch} from './api.js';
import {decoded} from './data.js';
import {age, errorBox, fill, h, table, throttled} from './dom.js';
import {update} from './poll.js';

/** A small Secret can expand to gigabytes. */
const MAX_RECORD_BYTES = 32 << 20;
const HEADINGS = ['Name', 'Namespace', 'Revision', 'Status', 'Chart', 'App version', 'Updated', 'Description'];

/**
 * Returns the chart and the last operation of a revision. Its values and manifests are dropped.
 * @param {any} secret
 */
async function detailsOf(secret) {
  let length = 0;
  const limit = new TransformStream({transform(chunk, output) {
    if ((length += chunk.length) > MAX_RECORD_BYTES) throw new Error('too large');
    output.enqueue(chunk);
  }});
  const record = new Blob([decoded(atob(secret.data.release))]).stream().pipeThrough(new DecompressionStream('gzip')).pipeThrough(limit);
  const {chart: {metadata: {name, version, appVersion = ''}}, info} = await new Response(record).json();
  return {chart: `${name}-${version}`, appVersion: `${appVersion}`, updated: info.last_deployed, description: `${info.description ?? ''}`};
}

/**
 * Returns the metadata of the newest Secret of each release, sorted by name.
 * @param {any[]} all the metadata of Helm's Secrets
 */
function newest(all) {
  const byRevision = all.filter(own => own.labels.name).sort((a, b) => a.labels.version - b.labels.version);
  return [...new Map(byRevision.map(own => [`${own.labels.name} ${own.namespace}`, own]))].sort(([a], [b]) => a.localeCompare(b)).map(([, own]) => own);
}

/** @param {{namespace: string, signal: AbortSignal}} context */
export function helmReleases({namespace, signal}) {
  const [secrets, rows, error] = [resources.get('secrets'), h('section.panel', {'aria-label': 'Releases'}, 'Loading…'), errorBox()];
  /** @type {WeakMap<object, {chart?: string, appVersion?: string, updated?: string, description?: string}>} by the metadata of a Secret */
  const details = new WeakMap();
  /** @type {any[]} */
  let releases = [];
  // One request at a time leaves the browser's other connections free.
  let queue = Promise.resolve();
  /** @param {any} metadata */
  const load = async metadata => {
    const unreadable = () => ({description: `The Secret has no valid release of at most ${MAX_RECORD_BYTES >> 20} MiB.`});
    // Browsers abort requests when the network changes, so there is a second attempt.
    const read = () => json(pathOf(secrets, metadata), {signal});
    details.set(metadata, await read().catch(read).then(
      secret => detailsOf(secret).catch(unreadable), failure => ({description: `Cannot read the Secret: ${failure.message}`})));
    render();
  };
  /** @param {any} metadata */
  const cells = metadata => {
    const [{name, version, status}, {chart, appVersion, updated, description} = {}] = [metadata.labels, details.get(metadata)];
    return [name, metadata.namespace, h('a', {href: linkTo(secrets, metadata)}, version), h(status === 'failed' ? 'span.bad' : 'span', null, status),
      chart, appVersion, updated && `${age(updated)} ago`, description];
  };
  const render = throttled(() => update(rows, releases.length ? table(HEADINGS, releases.map(cells)) : h('p.muted', null, 'None.')), 200);
  watch(secrets, {namespace, labelSelector: 'owner=helm', fieldSelector: 'type=helm.sh/release.v1', isWhole: false}, signal, (/** @type {any} */ list) => {
    fill(error, list.error && `Cannot list the Secrets in which Helm stores its releases. ${list.error.message}`);
    rows.hidden = !!list.error && !list.rows.size;
    releases = newest([...list.rows.values()].map(row => row.object.metadata));
    for (const metadata of releases.filter(own => !details.has(own))) {
      details.set(metadata, {});
      queue = queue.then(() => load(metadata));
    }
    render();
  });
  const timer = setInterval(render, 10000);
  signal.addEventListener('abort', () => clearInterval(timer));
  return [h('h1', null, 'Helm releases'), error, rows];
}
