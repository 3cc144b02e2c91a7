// The URLs at which a browser reaches Services, Ingresses, Gateways and HTTPRoutes.
// A local cluster publishes load balancers on ports of its host, and lists those in a condition of their Service.

import {json, pathOf, resources} from './api.js';
import {h, section} from './dom.js';
import {poll, update} from './poll.js';

/**
 * @typedef {object} Entrance
 * @property {string[]} ids the objects that its requests pass, as `KIND/NAME`
 * @property {string | undefined} address of the load balancer
 * @property {number} port
 * @property {boolean} isTls
 * @property {string} [host]
 * @property {string} [path]
 *
 * @typedef {{services: any[], ingresses: any[], gateways: any[], routes: any[]}} Objects
 */

export const WITH_URLS = ['services', 'ingresses.networking.k8s.io', 'gateways.gateway.networking.k8s.io', 'httproutes.gateway.networking.k8s.io'];
const SHOWN_URLS = 5;
const TIMING = {interval: 5000, timeout: 30000};

/** @type {(list: any[] | undefined) => any[]} */
const all = list => list ?? [];

/** @param {any} object a Service or Ingress */
const addressesOf = object => all(object.status?.loadBalancer?.ingress).map(own => own.ip ?? own.hostname);

/**
 * Returns the ports of a Service that a local cluster has published, such as `80/TCP`, each with its address on the host.
 * @param {any} service
 * @returns {{port: string, address: string}[]}
 */
export const publishedPorts = service => all(service.status?.conditions).filter(own => own.type === 'trireme.io/Published')
  .flatMap(own => own.message.split(', ')).map(own => own.split(' at ')).map(([port, address]) => ({port, address}));

/** @type {(service: any) => Entrance[]} */
const ofService = service => all(service.spec.ports).filter(port => port.protocol === 'TCP').flatMap(({port, name = '', appProtocol = name}) => {
  const isTls = [443, 8443].includes(port) || /^https/.test(appProtocol);
  const isHttp = isTls || [80, 3000, 8000, 8080].includes(port) || /^(http|web)/.test(appProtocol);
  return isHttp ? [{ids: [`Service/${service.metadata.name}`], address: addressesOf(service)[0], port, isTls}] : [];
});

/** @type {(ingress: any) => Entrance[]} */
function ofIngress(ingress) {
  const {rules, tls, defaultBackend} = ingress.spec;
  return all(rules ?? [{}]).flatMap(({host, http}) => all(http?.paths ?? [{backend: defaultBackend}]).map(({path, backend}) => {
    const isTls = all(tls).some(own => !own.hosts || [host, host?.replace(/^[^.]+/, '*')].some(name => own.hosts.includes(name)));
    const ids = [`Ingress/${ingress.metadata.name}`, `Service/${backend?.service?.name ?? ''}`];
    return {ids, address: addressesOf(ingress)[0], port: isTls ? 443 : 80, isTls, host, path};
  }));
}

/** @type {(gateway: any, parent?: {sectionName?: string, port?: number}) => Entrance[]} */
const ofGateway = ({metadata, spec, status}, {sectionName, port} = {}) => all(spec.listeners)
  .filter(own => /^HTTPS?$/.test(own.protocol) && own.name === (sectionName ?? own.name) && own.port === (port ?? own.port))
  .map(own => ({ids: [`Gateway/${metadata.name}`], address: status?.addresses?.[0]?.value, port: own.port, isTls: own.protocol === 'HTTPS', host: own.hostname}));

/** @type {(route: any, gateways: any[]) => Entrance[]} */
function ofRoute({metadata, spec, status}, gateways) {
  const parents = all(status?.parents).filter(own => all(own.conditions).some(({type, status}) => type === 'Accepted' && status === 'True'));
  const listeners = parents.flatMap(({parentRef}) => gateways
    .filter(own => own.metadata.name === parentRef.name && own.metadata.namespace === (parentRef.namespace ?? metadata.namespace))
    .flatMap(gateway => ofGateway(gateway, parentRef)));
  /** @type {(pattern: string | undefined, host: string) => boolean} */
  const covers = (pattern, host) => !pattern || pattern === host || (pattern[0] === '*' && host.endsWith(pattern.slice(1)));
  return listeners.flatMap(listener => all(spec.hostnames ?? [listener.host]).filter(host => covers(listener.host, host)).flatMap(host =>
    all(spec.rules).map(({matches, backendRefs}) => {
      const services = all(backendRefs).filter(own => (own.namespace ?? metadata.namespace) === metadata.namespace).map(own => `Service/${own.name}`);
      return {...listener, ids: [`HTTPRoute/${metadata.name}`, ...services], host, path: matches?.[0]?.path?.value};
    })));
}

/**
 * Returns the URL; nothing without an address, or for a wildcard. The scheme never comes from an object.
 * @param {Entrance} entrance
 * @param {any[]} services
 */
function urlOf({address, port, isTls, host, path = '/'}, services) {
  if (!address || host?.includes('*')) return undefined;
  const published = services.filter(own => addressesOf(own).includes(address)).flatMap(publishedPorts).find(own => own.port === `${port}/TCP`);
  const [, ip = address.includes(':') ? `[${address}]` : address, hostPort = port] = /^(.+):(\d+)$/.exec(published?.address ?? '') ?? [];
  const name = host || (['0.0.0.0', '[::]'].includes(ip) ? location.hostname : ip);
  // A regular expression contributes its literal start.
  const url = `${isTls ? 'https' : 'http'}://${name}:${hostPort}${/^\/(?:[\w/~%-]|\.\w)*/.exec(path)?.[0] ?? '/'}`;
  return URL.canParse(url) ? new URL(url).href : undefined;
}

/**
 * Returns the URLs of the objects of a namespace, by `KIND/NAME`. A Service also has those of its routes.
 * @param {string} namespace
 * @param {Objects} objects
 */
export function findUrls(namespace, {services, ingresses, gateways, routes}) {
  /** @param {any} object */
  const isOwn = object => object.metadata.namespace === namespace;
  /** @type {Record<string, string[]>} */
  const urls = {};
  for (const entrance of [services.filter(isOwn).map(ofService), ingresses.map(ofIngress), gateways.filter(isOwn).map(own => ofGateway(own)),
    routes.map(route => ofRoute(route, gateways))].flat(2)) {
    const url = urlOf(entrance, services);
    if (url) entrance.ids.forEach(id => { urls[id] = [...new Set([...urls[id] ?? [], url])].slice(0, SHOWN_URLS); });
  }
  return urls;
}

/**
 * Keeps the result of `findUrls` current, from the objects that the user may list.
 * @param {string} namespace
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export function pollUrls(namespace, signal, changed) {
  const forbidden = new Set();
  return poll(async own => {
    /** @type {(id: string, scopes: string[], parameters?: string) => Promise<any[]>} */
    const list = async (id, scopes, parameters = '') => {
      const path = resources.has(id) && scopes.map(scope => pathOf(resources.get(id), {namespace: scope})).find(path => !forbidden.has(path));
      return !path ? [] : json(path + parameters, {signal: own}).then(({items}) => items, error => {
        if (error.code !== 403) throw error;
        forbidden.add(path);
        return list(id, scopes, parameters);
      });
    };
    const [serviceId, ingressId, gatewayId, routeId] = WITH_URLS;
    const [services, ingresses, gateways, routes] = await Promise.all([list(serviceId, ['', namespace], '?fieldSelector=spec.type%3DLoadBalancer'),
      list(ingressId, [namespace]), list(gatewayId, ['', namespace]), list(routeId, [namespace])]);
    return findUrls(namespace, {services, ingresses, gateways, routes});
  }, TIMING, signal, changed);
}

/** @param {string[]} urls */
export const urlLinks = urls => urls.length > 0 &&
  h('div.bar.links.wrap', null, [...new Set(urls)].map(href => h('a', {href, target: '_blank', rel: 'noopener noreferrer'}, href)));

/**
 * Returns the section with the URLs of an object, which is empty if it has none.
 * @param {string} kind
 * @param {{namespace: string, name: string}} key
 * @param {AbortSignal} signal
 */
export function urlSection(kind, {namespace, name}, signal) {
  const element = h('div.stack');
  const urls = pollUrls(namespace, signal, () => {
    const content = urls.error ? h('p.muted', null, `Cannot find its URLs: ${urls.error.message}`) : urlLinks(urls.value?.[`${kind}/${name}`] ?? []);
    update(element, content && section('Open the application', content));
  });
  return element;
}
