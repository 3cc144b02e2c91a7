// Port forwards. `trireme console` opens them on 127.0.0.1. A server cannot, so its console shows the kubectl command.

import {isProxied, json, linkTo, pathOf, query, resources, selectorText} from './api.js';
import {inCluster} from './cluster.js';
import {confirm, errorBox, h, table} from './dom.js';
import {notice, poll, update} from './poll.js';

/** @typedef {{namespace: string, pod: string, port: number, localPort: number, error: string | null}} Forward */

const PATH = '/console/forwards';
const TIMING = {interval: 1000, timeout: 10000};

/** @type {(object: any) => any[]} */
const tcpPorts = ({spec}) => (spec.ports ?? [...spec.containers ?? [], ...spec.initContainers ?? []].flatMap(own => own.ports ?? []))
  .filter((/** @type {any} */ own) => own.protocol === 'TCP');

/**
 * Returns a pod of a Service, preferably a ready one, and its port for a port of the Service.
 * @param {any} service
 * @param {number} number
 */
async function backendOf(service, number) {
  const {targetPort} = tcpPorts(service).find(own => own.port === number) ?? {};
  if (!targetPort) throw new Error(`The Service has no TCP port ${number}.`);
  const selection = query({labelSelector: selectorText(service.spec.selector), fieldSelector: 'status.phase=Running'});
  /** @type {{items: any[]}} */
  const {items} = await json(`${pathOf(resources.get('pods'), {namespace: service.metadata.namespace, name: ''})}?${selection}`);
  /** @param {any} pod */
  const isReady = pod => !pod.metadata.deletionTimestamp && pod.status.conditions?.some((/** @type {any} */ own) => own.type === 'Ready' && own.status === 'True');
  const pod = items.find(isReady) ?? items[0];
  if (!pod) throw new Error('The Service has no running pod.');
  const port = typeof targetPort === 'number' ? targetPort : tcpPorts(pod).find(own => own.name === targetPort)?.containerPort;
  if (!port) throw new Error(`The pod ${pod.metadata.name} has no port with the name ${targetPort}.`);
  return {pod: pod.metadata.name, port};
}

/**
 * Opens the dialog for a pod, or for a Service with a selector.
 * @param {string} _path
 * @param {any} object
 * @param {{kind: string}} resource
 */
export function forwardPort(_path, object, {kind}) {
  const [{namespace, name}, numbers] = [object.metadata, tcpPorts(object).map(own => own.port ?? own.containerPort)];
  const command = h('pre.last-lines');
  const oninput = () => { command.textContent = `kubectl -n ${namespace} port-forward ${kind.toLowerCase()}/${name} ${local.value}:${remote.value}`; };
  const range = {type: 'number', min: 1, max: 65535, oninput};
  const [remote, local] = [h('input', {...range, required: true, value: numbers[0], list: 'ports'}), h('input', {...range, placeholder: 'A free one'})];
  oninput();
  const content = [inCluster(namespace),
    h('label', null, `Port of the ${kind}`, remote, h('datalist', {id: 'ports'}, numbers.map(value => h('option', {value})))),
    h('label', null, 'Local port on 127.0.0.1', local),
    !isProxied && [h('p', null, 'Run this with the context of this cluster. With ', h('code', null, 'trireme console'), ', no command is needed.'), command]];
  confirm(`Forward a port of ${name}`, content, isProxied ? 'Forward' : 'Copy', async () => {
    if (!isProxied) return navigator.clipboard.writeText(command.textContent);
    const target = kind === 'Service' ? await backendOf(object, +remote.value) : {pod: name, port: +remote.value};
    await json(PATH, {method: 'POST', body: {namespace, ...target, localPort: +local.value}});
    location.hash = '#/forwards';
  });
}

/** @param {{signal: AbortSignal}} context */
export function forwardsPage({signal}) {
  const [rows, failure] = [h('section.panel', {'aria-label': 'Forwarded ports'}), errorBox()];
  /** @param {number} localPort */
  const stop = localPort => json(PATH, {method: 'DELETE', body: localPort}).then(
    value => { [state.value, failure.textContent] = [value, '']; render(); }, error => { failure.textContent = error.message; });
  /** @param {Forward} forward */
  const cells = ({namespace, pod, port, localPort, error}) => [
    h('a', {href: `http://127.0.0.1:${localPort}/`, target: '_blank', rel: 'noopener noreferrer'}, `127.0.0.1:${localPort}`),
    [h('a', {href: linkTo(resources.get('pods'), {namespace, name: pod})}, `${namespace}/${pod}`), error && h('p.bad', null, `The last connection failed: ${error}`)],
    port, h('button', {onclick: () => stop(localPort)}, 'Stop')];
  const render = () => update(rows, notice(state, 'the port forwards', 'use `trireme console`'), state.value && (state.value.length ?
    table(['Local address', 'Pod', 'Port', 'Action'], state.value.map(cells)) : h('p.muted', null, 'None. Pods and Services have the action Forward a port.')));
  const state = poll(own => json(PATH, {signal: own}), TIMING, signal, render);
  return [h('h1', null, 'Port forwards'),
    h('p.muted', null, 'The ports stay open until ', h('code', null, 'trireme console'), ' ends. All users of its machine can connect to them.'), failure, rows];
}
