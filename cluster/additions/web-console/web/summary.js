// The summary of an object: its state and cause, facts, usage, containers, pods or data, conditions and events.

import {linkTo, resourceOf, resources, watch} from './api.js';
import {charts} from './charts.js';
import {containers} from './containers.js';
import {dataSection} from './data.js';
import {age, fill, h, section, table, throttled} from './dom.js';
import {canExplain, problemOf, why} from './health.js';
import {update} from './poll.js';
import {readable, resourceList} from './units.js';
import {WITH_URLS, publishedPorts, urlSection} from './urls.js';
import {usageColumns} from './usage.js';

const SHOWN_EVENTS = 15;
const SHOWN_PODS = 50;

function reference(target, namespace) {
  const resource = resourceOf(target);
  const text = `${target.kind}/${target.name}`;
  return resource ? h('a', {href: linkTo(resource, {namespace, name: target.name})}, text) : text;
}

/** Keeps the newest events of a selection in `element`. */
export function eventTable(element, selection, signal, namesObjects) {
  let list;
  const time = event => event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
  const cells = event => [age(time(event)), h(event.type === 'Warning' ? 'span.bad' : 'span', null, event.reason),
    ...(namesObjects ? [reference(event.involvedObject, event.involvedObject.namespace)] : []), event.message];
  const render = throttled(() => {
    const events = [...list.rows.values()].map(row => row.object).sort((a, b) => b.metadata.resourceVersion - a.metadata.resourceVersion);
    const headings = ['Age', 'Reason', ...(namesObjects ? ['Object'] : []), 'Message'];
    fill(element, events.length ? table(headings, events.slice(0, SHOWN_EVENTS).map(cells)) : h('p.muted', null, list.error?.message ?? 'None.'));
  }, 500);
  watch(resources.get('events'), {...selection, isWhole: true}, signal, changed => { list = changed; render(); });
  return element;
}

function podTable(selection, signal) {
  const [element, pods] = [h('div'), resources.get('pods')];
  const headings = ['Name', 'Ready', 'Status', 'Restarts', 'CPU', 'Memory', 'Node', 'Age'];
  let list;
  const render = throttled(() => {
    const isBad = row => +!!problemOf(pods, list.columns, row);
    const rows = [...list.rows.values()].sort((a, b) => isBad(b) - isBad(a) || a.cells[0].localeCompare(b.cells[0]));
    const cells = row => headings.map(name => {
      const text = usage.find(column => column.name === name)?.text(row) ?? row.cells[list.columns.findIndex(column => column.name === name)];
      if (name === 'Name') return h('a', {href: linkTo(pods, row.object.metadata)}, text);
      return name === 'Age' ? age(row.object.metadata.creationTimestamp) : h(isBad(row) && name === 'Status' ? 'span.bad' : 'span', null, text);
    });
    fill(element, rows.length ? table(headings, rows.slice(0, SHOWN_PODS).map(cells)) : h('p.muted', null, list.error?.message ?? 'None.'),
      rows.length > SHOWN_PODS && h('p.muted', null, `The list of pods has ${rows.length - SHOWN_PODS} more.`));
  }, 300);
  const usage = usageColumns(pods, selection, signal, () => list && render());
  watch(pods, selection, signal, changed => { list = changed; render(); });
  return element;
}

function facts({metadata, spec = {}, status = {}, type}, resource) {
  const pairs = map => Object.entries(map ?? {}).map(pair => pair.join('=')).join(', ');
  const list = value => Array.isArray(value) ? value : [];
  const all = {
    Created: `${age(metadata.creationTimestamp)} ago`,
    Type: resource.id === 'secrets' && type,
    Owner: metadata.ownerReferences?.map(owner => [reference(owner, metadata.namespace), ' ']),
    Labels: pairs(metadata.labels),
    Node: spec.nodeName && reference({apiVersion: 'v1', kind: 'Node', name: spec.nodeName}),
    Replicas: spec.replicas != null && `${status.readyReplicas ?? 0} of ${spec.replicas} ready`,
    Images: list(spec.template?.spec?.containers).map(container => container.image).join(', '),
    Addresses: [status.podIPs, spec.clusterIPs, status.loadBalancer?.ingress, status.addresses].flatMap(list)
      .map(own => own.ip ?? own.address ?? own.value ?? own.hostname ?? own).join(', '),
    Ports: list(spec.ports).map(port => `${port.port}/${port.protocol} → ${port.targetPort}`).join(', '),
    'On the host': resource.id === 'services' && publishedPorts({status}).map(own => `${own.port} at ${own.address}`).join(', '),
    Capacity: resourceList(status.capacity ?? spec.capacity),
    Allocatable: resourceList(status.allocatable),
    Requests: resourceList(spec.resources?.requests),
    Quota: Object.entries(status.hard ?? {}).map(([name, hard]) => `${name} ${readable(name, status.used?.[name] ?? 0)} of ${readable(name, hard)}`).join(', '),
    Taints: list(spec.taints).map(taint => `${taint.key}:${taint.effect}`).join(', '),
    Finalizers: metadata.finalizers?.join(', '),
  };
  return h('dl', null, Object.entries(all).filter(([, value]) => value).map(([name, value]) => [h('dt', null, name), h('dd', null, value)]));
}

/** `listeners` gets a function to call with each new version of the object. */
export function summary(resource, first, pods, listeners, signal) {
  const [cause, top, values, bottom] = [h('div', null, '…'), h('div.stack'), h('div.stack'), h('div.stack')];
  let dataVersion;
  const explain = throttled(async () => signal.aborted || fill(cause, await why(resource, first.metadata, signal)), 500);
  const data = ['secrets', 'configmaps'].includes(resource.id) && dataSection(resource.id === 'secrets');
  const render = object => {
    if (canExplain(resource)) explain();
    const conditions = Array.isArray(object.status?.conditions) ? object.status.conditions : [];
    const cells = own => [own.type, own.status, age(own.lastTransitionTime), own.message ?? own.reason];
    update(top, section('Details', facts(object, resource)), resource.id === 'pods' && section('Containers', containers(object)));
    // Hidden values are not in the page, so only the version shows whether they have changed.
    if (data && object.metadata.resourceVersion !== dataVersion) fill(values, data(object));
    dataVersion = object.metadata.resourceVersion;
    fill(bottom, conditions.length > 0 && section('Conditions', table(['Type', 'Status', 'Since', 'Message'], conditions.map(cells))));
  };
  listeners.push(render);
  render(first);
  const timer = canExplain(resource) && setInterval(explain, 10000);
  signal.addEventListener('abort', () => clearInterval(timer));
  const {namespace, name, uid} = first.metadata;
  // Agents report events about their node with its name in place of its uid.
  const fieldSelector = resource.id === 'nodes' ? `involvedObject.kind=Node,involvedObject.name=${name}` : `involvedObject.uid=${uid}`;
  return [canExplain(resource) && section('State', cause), WITH_URLS.includes(resource.id) && urlSection(resource.kind, first.metadata, signal),
    top, values, ['pods', 'nodes'].includes(resource.id) && charts(resource, first, signal),
    pods && section('Pods', podTable(pods, signal)), bottom, section('Events', eventTable(h('div'), {namespace, fieldSelector}, signal))];
}
