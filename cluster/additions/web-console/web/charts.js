// Charts of the CPU, memory and network usage of a pod or node during the last day.

import {json, pathOf, pause} from './api.js';
import {bytes, fill, h, section} from './dom.js';
import {cores, quantity} from './units.js';

const roundUp = peak => [1, 2, 4, 10].map(factor => factor * 10 ** Math.floor(Math.log10(peak))).find(top => top >= peak);
const powerOfTwo = peak => 2 ** Math.ceil(Math.log2(Math.max(peak, 2)));

/** Factor by which a peak may exceed the scale. The measured usage of a saturated CPU is slightly above its limit. */
const OVERSHOOT = 1.05;

/** Title, fields, format of a value, and the top of the scale for a peak. */
const CHARTS = [
  ['CPU', ['cpu'], cores, peak => roundUp(Math.max(peak, 0.002))],
  ['Memory', ['memory'], bytes, powerOfTwo],
  ['Network', ['received', 'sent'], rate => `${bytes(rate)}/s`, powerOfTwo],
];

/** Returns the top of the scale. It ends at the capacity of a node. */
export const scaleTop = (title, peak, capacity) =>
  Math.min(CHARTS.find(own => own[0] === title)[3](peak / OVERSHOOT), quantity(capacity?.[title.toLowerCase()]) || Infinity);

function chart(points, [title, fields, format], capacity) {
  const [first, last] = [points[0], points.at(-1)];
  const peak = Math.max(...points.flatMap(point => fields.map(field => point[field])));
  const top = scaleTop(title, peak, capacity);
  const position = (point, field) => `${100 * (point.time - first.time) / (last.time - first.time || 1)},${100 - 100 * Math.min(point[field] / top, OVERSHOOT)}`;
  // A single point is drawn as a level line.
  const line = field => h('polyline', {points: points.map(point => position(point, field)).join(' ') + ` 100,${position(last, field).split(',')[1]}`});
  const now = fields.map(field => format(last[field]) + (fields.length > 1 ? ` ${field}` : '')).join(', ');
  const clock = ({time}) => new Date(time * 1000).toLocaleString([], {weekday: 'short', hour: '2-digit', minute: '2-digit'});
  return section(title, h('p', null, now), h('p.muted', null, `Peak: ${format(peak)}`),
    h('div.plot', null, h('div.scale.muted', null, [top, top / 2, 0].map(value => h('span', null, value && format(value)))),
      h('svg.chart', {viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}: now ${now}, peak ${format(peak)}`},
        [0, 50, 100].map(y => h('line', {x1: 0, x2: 100, y1: y, y2: y})), fields.map(line)),
      h('div.bar.muted', null, h('span.grow', null, clock(first)), clock(last))));
}

export function charts(resource, {metadata, status}, signal) {
  const element = h('div.cards.wide');
  (async () => {
    while (!signal.aborted) {
      const points = await json(`${pathOf(resource, metadata, '/trireme/v1')}/usage`, {signal}).catch(error => error);
      fill(element, points.length ? CHARTS.map(own => chart(points, own, status?.capacity)) :
        section('Usage', h('p.muted', null, points.message ?? 'The first point appears within a minute after the start.')));
      await pause(points.length ? 30000 : 5000);
    }
  })();
  return element;
}
