// The first page: what is wrong and why, the numbers of objects, and recent warnings.

import {linkTo} from './api.js';
import {capacity} from './capacity.js';
import {errorBox, fill, h, section, throttled} from './dom.js';
import {PROBLEMS, why} from './health.js';
import {distinct, findProblems, watchLists} from './problems.js';
import {eventTable} from './summary.js';

const SHOWN_PROBLEMS = 12;
/** Time after which the cause of a problem is requested again, in milliseconds. */
const ANSWER_LIFETIME = 10000;

export function overview({namespace, signal}) {
  const [problems, cards, warnings, error] = [h('div', null, 'Loading…'), h('div.cards'), h('div'), errorBox()];
  const lists = watchLists(namespace, signal, () => render());
  let entries = new Map();
  const entryOf = ({resource, metadata, problem}) => {
    const known = entries.get(metadata.uid);
    if (known?.problem === problem && Date.now() - known.at < ANSWER_LIFETIME) return known;
    const [cause, state] = [known?.cause ?? h('div'), known?.state ?? h('span.muted')];
    state.textContent = ` ${problem}`;
    why(resource, metadata, signal).then(answer => fill(cause, answer));
    const name = `${resource.kind} ${[metadata.namespace, metadata.name].filter(Boolean).join('/')}`;
    const element = known?.element ?? h('div.problem', null, h('a', {href: linkTo(resource, metadata)}, name), state, cause);
    return {problem, cause, state, element, at: Date.now()};
  };
  const render = throttled(() => {
    const loaded = [...lists].filter(([resource, list]) => resource.id in PROBLEMS && list?.columns.length);
    const all = findProblems(lists);
    const found = distinct(all);
    entries = new Map(found.slice(0, SHOWN_PROBLEMS).map(own => [own.metadata.uid, entryOf(own)]));
    const failed = [...lists].filter(([, list]) => list?.error);
    const forbidden = failed.filter(([, list]) => list.error.code === 403).map(([resource]) => resource.resource);
    error.textContent = failed.find(([, list]) => list.error.code !== 403)?.[1].error.message ?? '';
    const focused = document.activeElement;
    fill(problems, [...entries.values()].map(entry => entry.element),
      found.length > SHOWN_PROBLEMS && h('p.problem', null, `And ${found.length - SHOWN_PROBLEMS} more: see the lists and the applications.`),
      !found.length && loaded.length > 0 && [...lists.values()].every(Boolean) && h('p.good', null, 'Nothing is wrong.'),
      forbidden.length > 0 && h('p.muted', null, `You may not list ${forbidden.join(', ')}${namespace ? '' : ' in all namespaces: enter one above'}.`));
    fill(cards, loaded.map(([resource, {rows}]) => {
      const count = all.filter(own => own.resource === resource).length;
      return h('a.panel', {href: `#/${resource.id}`}, h('strong', null, rows.size), (rows.size === 1 ? resource.kind.toLowerCase() : resource.resource).replace('persistentvolume', ''),
        count > 0 && h('span.bad', null, `${count} not ready`));
    }));
    (focused.isConnected ? focused : cards.querySelector(`[href="${focused.hash}"]`))?.focus({preventScroll: true});
  }, 300);
  const timer = setInterval(render, ANSWER_LIFETIME);
  signal.addEventListener('abort', () => clearInterval(timer));
  eventTable(warnings, {namespace, fieldSelector: 'type=Warning'}, signal, true);
  return [h('h1', null, 'Overview'), error, section('Needs attention', problems), capacity(namespace, signal), cards, section('Recent warnings', warnings)];
}
