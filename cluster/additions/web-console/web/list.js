// The live list of any resource, with the columns of `kubectl get`. Only the visible rows are elements.

import {linkTo, watch} from './api.js';
import {age, errorBox, fill, h, throttled} from './dom.js';
import {ROLLOUTS, problemOf} from './health.js';
import {rowMenu} from './row_menu.js';
import {quantity, readable} from './units.js';
import {publishedPorts} from './urls.js';
import {usageColumns} from './usage.js';

/** In pixels, as `--row` in the style sheet. */
const ROW_HEIGHT = 34;
const SPARE_ROWS = 8;
/** Resources of the columns that contain quantities. */
const QUANTITIES = new Map([['capacity', 'storage'], ['cpu', 'cpu'], ['memory', 'memory']]);
const collator = new Intl.Collator('en', {numeric: true});

const onHost = row => [...new Set(publishedPorts(row.object).map(own => own.address))].join(', ');

/** Returns the columns, each with its text in a row and the value to sort by. */
function columnsOf(resource, definitions, namespace, usage) {
  const columns = definitions.map(({name, priority}, index) => {
    const created = row => row.object.metadata.creationTimestamp;
    if (name === 'Age') return {name, text: row => age(created(row)), order: row => -Date.parse(created(row))};
    // The host of a local cluster reaches a load balancer only through its published ports.
    if (resource.id === 'services' && name === 'External-IP') return {name: 'External address', text: row => onHost(row) || row.cells[index]};
    // A column of a custom resource may have the same name and another meaning.
    const unit = !priority && ['', 'storage.k8s.io', 'metrics.k8s.io'].includes(resource.group) && QUANTITIES.get(name.toLowerCase());
    if (unit) return {name, text: row => readable(unit, row.cells[index] ?? ''), order: row => quantity(row.cells[index]) || 0};
    return (!priority || name === 'Node') && {name, text: row => `${row.cells[index] ?? ''}`};
  }).filter(Boolean);
  if (resource.isNamespaced && !namespace) columns.splice(1, 0, {name: 'Namespace', text: row => row.object.metadata.namespace});
  if (columns.length) columns.splice(columns.findIndex(column => column.name === 'Age'), 0, ...usage);
  return columns;
}

export function list(resource, {namespace, signal}) {
  const [head, body, count, error] = [h('tr'), h('tbody'), h('span.muted', {role: 'status'}), errorBox()];
  const grid = h('table', {'aria-label': resource.resource}, h('thead', null, head), body);
  const scroller = h('div.list.panel.fill', {onscroll: () => draw()}, grid);
  const filter = h('input', {type: 'search', placeholder: 'Filter by text or label (/)', size: 26, 'aria-label': 'Filter', oninput: () => update()});
  let [state, columns, rows, sort, selected] = [null, [], [], {index: 0, sign: 1}, null];
  const idOf = row => linkTo(resource, row.object.metadata);
  const actionError = errorBox();
  const openMenu = row => rowMenu(resource, row.object.metadata, actionError);

  function update() {
    if (!state) return;
    error.textContent = state.error?.message ?? '';
    const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
    const textOf = row => row.text ??= [row.cells, row.object.metadata.namespace, resource.id === 'services' ? onHost(row) : [],
      Object.entries(row.object.metadata.labels ?? {}).map(pair => pair.join('='))].flat().join(' ').toLowerCase();
    const {text, order} = columns[sort.index] ?? {};
    rows = [...state.rows.values()].filter(row => words.every(word => textOf(row).includes(word)));
    rows.sort((a, b) => sort.sign * (order ? order(a) - order(b) : collator.compare(text(a), text(b))));
    count.textContent = rows.length === state.rows.size ? rows.length : `${rows.length} of ${state.rows.size}`;
    grid.setAttribute('aria-rowcount', rows.length + 1);
    [...head.children].forEach((cell, index) => { cell.ariaSort = index === sort.index ? (sort.sign > 0 ? 'ascending' : 'descending') : null; });
    draw();
  }

  function draw(takesFocus = body.contains(document.activeElement)) {
    const visible = Math.ceil(scroller.clientHeight / ROW_HEIGHT) + 2 * SPARE_ROWS;
    const first = Math.max(0, Math.min(Math.floor(scroller.scrollTop / ROW_HEIGHT) - SPARE_ROWS, rows.length - visible));
    const shown = rows.slice(first, first + visible);
    const spacer = length => {
      const row = h('tr', {'aria-hidden': 'true'});
      row.style.height = `${length * ROW_HEIGHT}px`;
      return row;
    };
    const rowOf = (row, offset) => {
      const isBad = problemOf(resource, state.columns, row);
      const cell = ({name, text}, index) => h(isBad && ['Status', 'Ready'].includes(name) ? 'td.bad' : 'td', {title: (name === 'Ready' && isBad) || text(row)},
        index === 0 ? h('a', {href: idOf(row), onfocus: () => { selected = idOf(row); }}, text(row)) : text(row));
      const menu = h('button', {'aria-label': `Actions of ${row.object.metadata.name}`, title: 'Actions (a)', onclick: () => openMenu(row)}, '…');
      return h(idOf(row) === selected ? 'tr.selected' : 'tr', {'aria-rowindex': first + offset + 2}, columns.map(cell), h('td.actions', null, menu));
    };
    fill(body, spacer(first), shown.map(rowOf), spacer(rows.length - first - shown.length));
    if (takesFocus) body.querySelector('.selected a')?.focus({preventScroll: true});
  }

  function move(event) {
    const isTyping = event.target.matches('input, select, textarea');
    const page = Math.floor(scroller.clientHeight / ROW_HEIGHT) - 1;
    const step = (isTyping ? {ArrowDown: event.target === filter ? 1 : 0} :
      {j: 1, ArrowDown: 1, k: -1, ArrowUp: -1, PageDown: page, PageUp: -page, End: rows.length, Home: -rows.length})[event.key];
    if (event.key === 'Enter' && event.target === filter && rows.length) location.hash = idOf(rows[0]);
    if (event.ctrlKey || event.metaKey || document.querySelector('dialog')) return;
    if (event.key === 'a' && !isTyping) rows.filter(row => idOf(row) === selected).forEach(openMenu);
    if (!step || !rows.length) return;
    event.preventDefault();
    const index = Math.max(0, Math.min(rows.findIndex(row => idOf(row) === selected) + step, rows.length - 1));
    selected = idOf(rows[index]);
    scroller.scrollTop = Math.min(index * ROW_HEIGHT, Math.max(scroller.scrollTop, (index + 2) * ROW_HEIGHT - scroller.clientHeight));
    draw(true);
  }

  const updateSoon = throttled(update, 250);
  const usage = usageColumns(resource, {namespace}, signal, updateSoon);
  watch(resource, {namespace, isWhole: [...ROLLOUTS, 'persistentvolumeclaims', 'services'].includes(resource.id)}, signal, changed => {
    state = changed;
    if (columns.length) return updateSoon();
    columns = columnsOf(resource, state.columns, namespace, usage);
    const sortBy = index => { sort = {index, sign: sort.index === index ? -sort.sign : 1}; update(); };
    fill(head, columns.map(({name}, index) => h('th', {scope: 'col'}, h('button', {onclick: () => sortBy(index)}, name))),
      h('th.actions', {scope: 'col', 'aria-label': 'Actions'}));
    update();
  });
  const timer = setInterval(() => draw(), 10000);
  signal.addEventListener('abort', () => clearInterval(timer));
  addEventListener('keydown', move, {signal});
  addEventListener('resize', () => draw(), {signal});
  return [h('div.bar', null, h('h1', null, resource.resource[0].toUpperCase() + resource.resource.slice(1)), count, h('span.grow'), filter), error, actionError, scroller];
}
