// The table of a pod's containers, each with its environment and its mounts. It reads no Secret.

import {linkTo, resources} from './api.js';
import {h, table} from './dom.js';
import {resourceList} from './units.js';

const HEADINGS = ['Name', 'State', 'Ready', 'Restarts', 'Ports', 'Requests', 'Limits', 'Image'];

/** @type {(list: any[] | undefined) => any[]} */
const all = list => list ?? [];

/** @type {(id: string, namespace: string, name: string) => unknown} */
const link = (id, namespace, name) => h('a', {href: linkTo(resources.get(id), {namespace, name})}, `${resources.get(id).kind}/${name}`);

/** @type {(container: any, namespace: string) => unknown[][]} */
function environment({env, envFrom}, namespace) {
  /** @type {(secret: any, configMap: any) => unknown} */
  const object = (secret, configMap) => link(secret ? 'secrets' : 'configmaps', namespace, (secret ?? configMap).name);
  /** @param {any} from */
  const source = from => {
    const {secretKeyRef, configMapKeyRef, fieldRef, resourceFieldRef, fileKeyRef} = from;
    const key = (secretKeyRef ?? configMapKeyRef ?? fileKeyRef)?.key;
    const origin = secretKeyRef || configMapKeyRef ? object(secretKeyRef, configMapKeyRef) :
      fieldRef?.fieldPath ?? resourceFieldRef?.resource ?? `${fileKeyRef?.volumeName}/${fileKeyRef?.path}`;
    return h('span.muted', null, 'from ', key && `${key} of `, origin);
  };
  return [...all(envFrom).map(({prefix = '', secretRef, configMapRef}) => [`${prefix}*`, h('span.muted', null, 'from ', object(secretRef, configMapRef))]),
    ...all(env).map(({name, value, valueFrom}) => [name, valueFrom ? source(valueFrom) : value])];
}

/** @type {(container: any, pod: any) => unknown[][]} */
function mounts({volumeMounts, volumeDevices}, {metadata: {namespace}, spec}) {
  return [...all(volumeMounts), ...all(volumeDevices)].map(({name, mountPath, devicePath, subPath, subPathExpr = subPath, readOnly}) => {
    const volume = all(spec.volumes).find(own => own.name === name) ?? {};
    const {persistentVolumeClaim: claim, configMap, secret, hostPath} = volume;
    const source = claim ? link('persistentvolumeclaims', namespace, claim.claimName) : configMap ? link('configmaps', namespace, configMap.name) :
      secret ? link('secrets', namespace, secret.secretName) : `${Object.keys(volume).find(key => key !== 'name')} ${hostPath?.path ?? name}`;
    return [mountPath ?? devicePath, [source, subPathExpr && `, path ${subPathExpr}`, readOnly && ', read-only']];
  });
}

/** @type {(title: string, pairs: unknown[][]) => unknown} */
const pairList = (title, pairs) => pairs.length > 0 &&
  h('div', null, h('h3', null, title), h('dl', null, pairs.map(([name, value]) => [h('dt', null, name), h('dd', null, value)])));

/** @param {any} port */
const portText = ({name, containerPort, protocol, hostPort}) =>
  h('div', null, `${containerPort}/${protocol}`, name && ` ${name}`, hostPort > 0 && `, host port ${hostPort}`);

/** @param {any} pod */
export function containers(pod) {
  const statuses = [...all(pod.status.initContainerStatuses), ...all(pod.status.containerStatuses)];
  const specs = [...all(pod.spec.initContainers), ...pod.spec.containers];
  const element = table(HEADINGS, specs.map(({name, image, ports, resources: needs}) => {
    const own = statuses.find(other => other.name === name);
    const [state, details] = Object.entries(own?.state ?? {})[0] ?? ['waiting', {}];
    return [name, details.reason ?? state, own?.ready ? 'yes' : 'no', own?.restartCount ?? 0, all(ports).map(portText),
      resourceList(needs?.requests), resourceList(needs?.limits), image];
  }));
  [...element.tBodies[0].rows].forEach((row, index) => {
    const lists = [pairList('Environment', environment(specs[index], pod.metadata.namespace)), pairList('Mounts', mounts(specs[index], pod))];
    if (lists.some(Boolean)) row.after(h('tr.continued', null, h('td'), h('td', {colspan: HEADINGS.length - 1}, h('div.bar', null, lists))));
  });
  return element;
}
