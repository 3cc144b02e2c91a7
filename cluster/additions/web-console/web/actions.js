// Actions on an object: scale, restart, roll back, cordon, drain, forward a port, delete. Each does what its kubectl command does.

import {json, patch, pathOf, pause, query, resources, selectorText, send} from './api.js';
import {inCluster} from './cluster.js';
import {confirm, h} from './dom.js';
import {forwardPort} from './forwards.js';
import {ROLLOUTS} from './health.js';
import {may} from './permissions.js';
import {plural} from './units.js';

/** Asks before an action on an object, and names its cluster. */
const ask = (verb, {namespace, name}, content, action, kind) =>
  confirm([verb, kind, name].filter(Boolean).join(' '), [inCluster(namespace), content], verb, action);

async function scale(path, {metadata}) {
  const {spec} = await json(`${path}/scale`);
  const input = h('input', {type: 'number', min: 0, required: true, value: spec.replicas ?? 0});
  ask('Scale', metadata, h('label', null, 'Replicas', input), () => patch(`${path}/scale`, {spec: {replicas: +input.value}}));
  input.select();
}

function restart(path, {metadata, spec}) {
  if (spec.paused) throw new Error('The rollout is paused: resume it first.');
  const change = () => ({spec: {template: {metadata: {annotations: {'kubectl.kubernetes.io/restartedAt': new Date().toISOString()}}}}});
  ask('Restart', metadata, h('p', null, 'All its pods are replaced, as in a rollout.'), () => patch(path, change()));
}

const revisionsOf = resource => resource.id === 'deployments.apps' ? 'replicasets.apps' : 'controllerrevisions.apps';

async function rollBack(path, {metadata, spec}, resource) {
  if (spec.paused) throw new Error('The rollout is paused: resume it first.');
  const isDeployment = resource.id === 'deployments.apps';
  const history = resources.get(revisionsOf(resource));
  const {items} = await json(`${pathOf(history, {namespace: metadata.namespace})}?${query({labelSelector: selectorText(spec.selector)})}`);
  const number = item => +(item.revision ?? item.metadata.annotations?.['deployment.kubernetes.io/revision']);
  const earlier = items.filter(item => item.metadata.ownerReferences?.some(owner => owner.uid === metadata.uid))
    .sort((a, b) => number(b) - number(a)).slice(1);
  if (!earlier.length) throw new Error('It has no earlier revision.');
  const images = item => (item.data ?? item).spec.template.spec.containers.map(container => container.image).join(', ');
  const choice = h('select', null, earlier.map(item => h('option', null, `${number(item)}: ${images(item)}`)));
  ask('Roll back', metadata, h('label', null, 'Revision', choice), () => {
    const item = earlier[choice.selectedIndex];
    if (!isDeployment) return patch(path, item.data, 'strategic-merge');
    delete item.spec.template.metadata.labels['pod-template-hash'];
    return patch(path, [{op: 'replace', path: '/spec/template', value: item.spec.template}], 'json');
  });
}

const cordon = (path, unschedulable) => patch(path, {spec: {unschedulable}});

async function drain(path, {metadata}) {
  const pods = resources.get('pods');
  const stays = pod => pod.metadata.annotations?.['kubernetes.io/config.mirror'] || pod.metadata.ownerReferences?.some(owner => owner.kind === 'DaemonSet');
  const leaving = async () => (await json(`${pathOf(pods)}?${query({fieldSelector: `spec.nodeName=${metadata.name}`})}`)).items.filter(pod => !stays(pod));
  const first = await leaving();
  const warn = (text, isAffected) => first.some(isAffected) && h('p.bad', null, `${text}: ${first.filter(isAffected).map(pod => pod.metadata.name).join(', ')}`);
  const content = [h('p', null, `This cordons the node, and evicts ${plural(first.length, 'pod')} within the disruption budgets.`),
    warn('Not replaced, as they have no controller', pod => !pod.metadata.ownerReferences?.some(owner => owner.controller)),
    warn('Lose the data of emptyDir volumes', pod => pod.spec.volumes?.some(volume => volume.emptyDir))];
  ask('Drain', metadata, content, async (show, closed) => {
    await cordon(path, true);
    // Pods that tolerate the cordon come back, and are not evicted again.
    const uids = new Set((await leaving()).map(pod => pod.metadata.uid));
    // A refused eviction is repeated even if its pod is gone: the answer has the result of the move of its volumes.
    const refused = new Map();
    const remaining = async () => [...refused.values(), ...(await leaving()).filter(({metadata: {uid}}) => uids.has(uid) && !refused.has(uid))];
    for (let left; !closed.aborted && (left = await remaining()).length; await pause(1000)) {
      let reason = '';
      for (const {metadata: {name, namespace, uid, deletionTimestamp}} of left) {
        if (deletionTimestamp || closed.aborted) continue;
        refused.delete(uid);
        const body = {apiVersion: 'policy/v1', kind: 'Eviction', metadata: {name, namespace}, deleteOptions: {preconditions: {uid}}};
        await json(`${pathOf(pods, {namespace, name})}/eviction`, {method: 'POST', body}).catch(error => {
          if ([404, 409].includes(error.code)) return;
          if (error.code !== 429) throw error;
          reason = `${name}: ${error.message}`;
          refused.set(uid, {metadata: {name, namespace, uid}});
        });
      }
      show(`${plural(left.length, 'pod')} left. ${reason}`);
    }
    if (closed.aborted) return;
    const {headers} = await send(`${path}?dryRun=All`, {method: 'PATCH', body: {spec: {unschedulable: true}}, type: 'application/merge-patch+json'});
    const volumes = headers.get('Warning')?.match(/[^"]*trireme\.io\/move-on-drain[^"]*/);
    if (volumes) throw new Error(`The pods have left, but ${volumes[0]}.`);
  });
}

function remove(path, {metadata}, resource) {
  const body = {propagationPolicy: 'Background', preconditions: {uid: metadata.uid}};
  ask('Delete', metadata, h('p', null, 'The objects that it owns or contains are deleted, too.'), async () => {
    await json(path, {method: 'DELETE', body});
    location.hash = `#/${resource.id}`;
  }, resource.kind);
}

/** Returns a function that creates the buttons of the permitted actions. `current` returns the newest object, and `error` shows failures. */
export async function actions(resource, current, error) {
  const [{id}, {metadata}, isNode, rollsOut] = [resource, current(), resource.id === 'nodes', ROLLOUTS.includes(resource.id)];
  const [mayScale, mayPatch, mayListRevisions, mayEvict, mayForward, mayDelete] = await Promise.all([
    resource.canScale && may('patch', `${id}/scale`, metadata),
    (rollsOut || isNode) && may('patch', id, metadata),
    rollsOut && may('list', revisionsOf(resource), {namespace: metadata.namespace}),
    isNode && may('create', 'pods/eviction'),
    (id === 'pods' || (id === 'services' && current().spec.selector)) &&
      may('create', 'pods/portforward', id === 'pods' ? metadata : {namespace: metadata.namespace}),
    resource.verbs.includes('delete') && may('delete', id, metadata),
  ]);
  const all = (isCordoned = current().spec?.unschedulable) => ({
    'Scale': mayScale && scale,
    'Restart': rollsOut && mayPatch && restart,
    'Roll back': mayPatch && mayListRevisions && rollBack,
    [isCordoned ? 'Uncordon' : 'Cordon']: isNode && mayPatch && (path => cordon(path, !isCordoned)),
    'Drain': mayPatch && mayEvict && drain,
    'Forward a port': mayForward && forwardPort,
    'Delete': mayDelete && remove,
  });
  const run = async action => action(pathOf(resource, current().metadata), current(), resource);
  return () => Object.entries(all()).filter(([, action]) => action)
    .map(([label, action]) => h('button', {onclick: () => run(action).catch(failure => { error.textContent = failure.message; })}, label));
}
