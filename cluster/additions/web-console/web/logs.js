// Searches and follows logs: of a pod, a workload, a node, a namespace or the whole cluster. The newest line is last.

import {lines, pause, query, send} from './api.js';
import {errorBox, fill, h, throttled} from './dom.js';
import {plural} from './units.js';

const LIMIT = 500;
const MAX_LINES = 2000;
/** Distance from the end within which the output keeps scrolling, in pixels. */
const END_MARGIN = 12;
const RANGES = {'Any time': 0, 'Last 5 minutes': 300, 'Last hour': 3600, 'Last day': 86400, 'Last week': 604800};

/** `source`: parameters of the search that the user cannot change. */
export function logs({namespace, ...source}, signal) {
  const [output, error, status] = [h('div.log.panel.fill', {tabindex: 0, role: 'region', 'aria-label': 'Log lines'}), errorBox(), h('span.muted', {role: 'status'})];
  const pattern = h('input.grow', {type: 'search', placeholder: 'Regular expression (/)', 'aria-label': 'Regular expression'});
  const labels = !Object.keys(source).length && h('input', {placeholder: 'Labels, such as app=web', size: 24, 'aria-label': 'Label selector'});
  const range = h('select', {'aria-label': 'Time range', onchange: () => search()}, Object.keys(RANGES).map(name => h('option', null, name)));
  const follow = h('input', {type: 'checkbox', checked: true, onchange: () => search()});
  const element = ({time, namespace: own, pod, container, text}) => h('div', null,
    h('span.muted', {title: time}, `${new Date(time).toLocaleString('sv')} ${[!namespace && own, !source.pod && pod, container].filter(Boolean).join('/')} `),
    text.replace(/\x1b\[[\d;]*m|\r$/g, ''));
  let running = new AbortController();
  // New lines scroll the output only while the reader is at its end.
  let isAtEnd = true;
  output.addEventListener('scroll', () => { isAtEnd = output.scrollHeight - output.scrollTop - output.clientHeight < END_MARGIN; });

  async function search() {
    running.abort();
    running = new AbortController();
    const [stop, isFollowed, seconds, waiting] = [AbortSignal.any([signal, running.signal]), follow.checked, RANGES[range.value], []];
    const parameters = {labelSelector: labels && labels.value, ...source, pattern: pattern.value, limit: LIMIT, follow: isFollowed,
      since: seconds && new Date(Date.now() - seconds * 1000).toISOString()};
    const show = throttled(() => {
      if (stop.aborted) return;
      const added = waiting.splice(0).slice(-MAX_LINES).map(element);
      // Without `follow`, the server sends the newest line first.
      isFollowed ? output.append(...added) : output.prepend(...added.reverse());
      while (output.children.length > MAX_LINES) output.firstChild.remove();
      if (isAtEnd) output.scrollTop = output.scrollHeight;
      const count = output.children.length;
      status.textContent = count >= LIMIT ? `The newest ${count} lines` : plural(count, 'line');
    }, 150);
    [error.textContent, status.textContent] = ['', 'Searching…'];
    try {
      const response = await send(`/trireme/v1/${namespace ? `namespaces/${encodeURIComponent(namespace)}/` : ''}logs?${query(parameters)}`, {signal: stop});
      fill(output);
      isAtEnd = true;
      show();
      for await (const line of lines(response)) {
        line.warning ? error.textContent = `${error.textContent}${line.warning}\n`.slice(-1000) : waiting.push(line);
        show();
      }
    } catch (failure) {
      if (stop.aborted) return;
      [error.textContent, status.textContent] = [failure.code ? failure.message : 'No connection to the server.', ''];
      if (failure.code) return;
    }
    if (!isFollowed) return;
    // Servers end the response after some minutes. The next one replaces all lines, so it waits for a reader who has scrolled up.
    do await pause(1000); while (!isAtEnd && !stop.aborted);
    if (!stop.aborted) search();
  }

  search();
  const onsubmit = event => { event.preventDefault(); search(); };
  return [h('form.bar', {onsubmit}, pattern, labels, range, h('label', null, follow, ' Follow'), h('button', null, 'Search'), status), error, output];
}
