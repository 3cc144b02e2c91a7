// A shell in a container, as with `kubectl exec -it`.

import {openSocket, pathOf, resources} from './api.js';
import {errorBox, fill, h, throttled} from './dom.js';
import {Screen} from './screen.js';

// Channels of the protocol.
const [STDIN, STATUS, RESIZE] = [0, 3, 4];
// A shell without `command` reports that on its own standard error, so the search runs in a second one.
const SHELL = ['sh', '-c', 'export TERM=xterm-256color; sh -c "command -v bash" >/dev/null 2>/dev/null && exec bash; exec sh'];
const KEYS = {Enter: '\r', Backspace: '\x7f', Tab: '\t', Escape: '\x1b', Delete: '\x1b[3~', PageUp: '\x1b[5~', PageDown: '\x1b[6~'};
const CURSOR_KEYS = {ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D', Home: 'H', End: 'F'};
const encoder = new TextEncoder();

/** Returns the bytes of a key that is not text. Shift+Tab leaves the terminal, and Ctrl+C copies a selection. */
function sequence({key, ctrlKey, shiftKey, altKey}, screen) {
  if ((key === 'Tab' && shiftKey) || (ctrlKey && (key === 'v' || (key === 'c' && !getSelection().isCollapsed)))) return null;
  if (ctrlKey && !altKey && /^[a-z[\\\]]$/.test(key)) return String.fromCharCode(key.charCodeAt(0) & 31);
  return key in CURSOR_KEYS ? `\x1b${screen.applicationKeys ? 'O' : '['}${CURSOR_KEYS[key]}` : KEYS[key];
}

function rowElement(cells, cursor) {
  const runs = [];
  cells.forEach(([character, style], x) => {
    if (x === cursor) style = {...style, inverse: !style.inverse};
    runs.at(-1)?.style === style ? runs.at(-1).text += character : runs.push({text: character, style});
  });
  return h('div', null, runs.map(({text, style: {colour, background, bold, underline, inverse}}) => {
    const span = h('span', null, text);
    [span.style.color, span.style.background] = inverse ? [background ?? '#0d1014', colour ?? '#dfe5ec'] : [colour ?? '', background ?? ''];
    [span.style.fontWeight, span.style.textDecoration] = [bold ? 'bold' : '', underline ? 'underline' : ''];
    return span;
  }));
}

/** Runs a shell in `frame` until `signal` aborts. */
function session(pod, container, frame, error, signal) {
  const parameters = new URLSearchParams([['container', container], ...['stdin', 'stdout', 'tty'].map(name => [name, true]), ...SHELL.map(word => ['command', word])]);
  const socket = openSocket(`${pathOf(resources.get('pods'), pod.metadata)}/exec?${parameters}`, 'v5.channel.k8s.io');
  const send = (channel, text) => socket.readyState === WebSocket.OPEN && socket.send(new Uint8Array([channel, ...encoder.encode(text)]));
  const [screen, decoder, drawn, output] = [new Screen(text => send(STDIN, text)), new TextDecoder(), new WeakMap(), h('pre', {role: 'log'})];
  const input = h('textarea', {'aria-label': 'Terminal input. Shift+Tab leaves it.', autocapitalize: 'off', spellcheck: 'false',
    oninput: event => { if (!event.isComposing) { send(STDIN, input.value.replaceAll('\n', '\r')); input.value = ''; } },
    oncompositionend: () => input.dispatchEvent(new Event('input')),
    onkeydown: event => { const bytes = sequence(event, screen); if (bytes) { event.preventDefault(); send(STDIN, bytes); } }});
  const draw = throttled(() => {
    const earlier = screen.history.map(row => drawn.get(row) ?? drawn.set(row, rowElement(row)).get(row));
    fill(output, earlier, screen.rows.map((row, y) => rowElement(row, y === screen.y && screen.showsCursor ? screen.x : -1)));
    frame.scrollTop = frame.scrollHeight;
  }, 20);
  const resize = () => {
    const probe = output.appendChild(h('div', null, h('span', null, 'x'.repeat(100))));
    const [width, height] = [probe.firstChild.offsetWidth / 100, probe.getBoundingClientRect().height];
    probe.remove();
    if (!width) return;
    screen.resize(Math.max(20, Math.floor((frame.offsetWidth - 36) / width)), Math.max(5, Math.floor((frame.clientHeight - 18) / height)));
    send(RESIZE, JSON.stringify({Width: screen.width, Height: screen.height}));
    draw();
  };
  let outcome = 'Cannot open a terminal. The container must run, and you need the permission to create pods/exec.';
  screen.resize(80, 24);
  Object.assign(socket, {
    binaryType: 'arraybuffer',
    onopen: () => { outcome = 'The connection was closed.'; resize(); input.focus(); },
    onclose: () => { if (!signal.aborted) error.textContent = outcome; },
    onmessage: ({data}) => {
      const [channel, bytes] = [new Uint8Array(data)[0], data.slice(1)];
      if (channel !== STATUS) screen.write(decoder.decode(bytes, {stream: true}));
      else if (bytes.byteLength) outcome = JSON.parse(new TextDecoder().decode(bytes)).message ?? 'The shell has ended.';
      draw();
    },
  });
  addEventListener('resize', resize, {signal});
  frame.addEventListener('mouseup', () => getSelection().isCollapsed && input.focus({preventScroll: true}), {signal});
  signal.addEventListener('abort', () => socket.close());
  fill(frame, output, input);
}

export function terminal(pod, signal) {
  const [frame, error] = [h('div.terminal.panel.fill'), errorBox()];
  const names = [...pod.spec.containers, ...pod.spec.ephemeralContainers ?? []].map(container => container.name);
  const choice = h('select', {'aria-label': 'Container', onchange: () => connect()}, names.map(name => h('option', null, name)));
  let running = new AbortController();
  function connect() {
    running.abort();
    [running, error.textContent] = [new AbortController(), ''];
    session(pod, choice.value, frame, error, AbortSignal.any([signal, running.signal]));
  }
  connect();
  return [h('div.bar', null, choice, h('button', {onclick: connect}, 'New shell')), error, frame];
}
