// A text area for YAML with colours, line numbers, and the description of the field at the cursor.
// Its own text is transparent and lies over a coloured copy, so that editing and screen readers work as in any text area.

import {json} from './api.js';
import {fill, h, throttled} from './dom.js';

/**
 * @typedef {object} Line
 * @property {[string, string][]} tokens classes and texts
 * @property {string[]} path the keys that lead to it
 */

/** Longer texts have no colours, so that typing stays quick. */
const COLOURED_LINES = 3000;
const ENTRY = /^( *(?:- +)*)(?:("[^"]*"|'[^']*'|[^\s"'#[{]\S*?)(:(?: +|$)))?(.*)$/s;
const VALUE = /^("(?:[^"\\]|\\.)*"|'(?:[^']|'')*'|.*?)((?:^| )#.*)?$/s;

/**
 * Splits YAML in block style into tokens. Any other text is kept, too.
 * @param {string} text
 * @returns {Line[]}
 */
export function scan(text) {
  /** @type {{indent: number, key: string}[]} */
  let parents = [];
  // Lines that are indented further than this belong to a block scalar.
  let blockIndent = Infinity;
  const path = () => parents.map(parent => parent.key);
  return text.split('\n').map(line => {
    if (!line.trim() || line.search(/\S/) > blockIndent) return {tokens: [['string', line]], path: path()};
    const [, lead, key = '', colon = '', rest] = ENTRY.exec(line) ?? [];
    const [, value, comment = ''] = VALUE.exec(rest) ?? [];
    if (key) parents = [...parents.filter(parent => parent.indent < lead.length), {indent: lead.length, key: key.replace(/^["']|["']$/g, '')}];
    blockIndent = !/^[|>][-+\d]* *$/.test(value) ? Infinity : key ? lead.length : lead.lastIndexOf('-');
    const kind = /^(-?\d+(\.\d+)?|true|false|null|\{\}|\[\]) *$/.test(value) ? 'literal' : 'string';
    return {tokens: [['muted', lead], ['key', key], ['muted', colon], [kind, value], ['muted', comment]], path: path()};
  });
}

/**
 * Returns the value of a top-level field.
 * @param {string} text
 * @param {string} name
 */
export const topField = (text, name) => text.match(new RegExp(`^${name}:[ \\t]*["']?([^"'\\s]+)`, 'm'))?.[1];

/**
 * Returns the type and description of a field.
 * @param {Record<string, any>} schemas those of an OpenAPI document
 * @param {string | undefined} kind
 * @param {string[]} path
 */
function describe(schemas, kind, path) {
  /** @param {any} schema */
  const resolved = schema => schema && {...schemas[(schema.allOf?.[0] ?? schema).$ref?.split('/').pop()], ...schema};
  let field = Object.values(schemas).find(schema => schema['x-kubernetes-group-version-kind']?.some((/** @type {any} */ own) => own.kind === kind));
  for (const key of path) {
    const parent = resolved(field?.items) ?? field;
    field = resolved(parent?.properties?.[key] ?? (parent?.additionalProperties && {description: field.description, ...parent.additionalProperties}));
  }
  return field ? `${field.type ? `(${field.type}) ` : ''}${field.description ?? ''}` : 'The schema does not describe this field.';
}

/**
 * Returns the elements around a text area, and a function that sets its text.
 * @param {HTMLTextAreaElement} area
 */
export function yamlView(area) {
  const [numbers, copy] = ['pre.numbers', 'pre.copy'].map(tag => h(tag, {'aria-hidden': 'true'}));
  const help = h('p.field-help.muted', null, 'Put the cursor on a field to read its description.');
  /** @type {Map<string, Promise<any>>} */
  const documents = new Map();
  /** @type {Line[]} */
  let lines = [];
  const draw = () => {
    lines = scan(area.value);
    numbers.textContent = lines.map((_, index) => index + 1).join('\n');
    fill(copy, lines.length > COLOURED_LINES ? area.value :
      lines.map(({tokens}) => [tokens.map(([kind, text]) => text && h(`span.${kind}`, null, text)), '\n']));
  };
  const current = () => lines[area.value.slice(0, area.selectionStart).split('\n').length - 1];
  const explain = async () => {
    const [line, version = '', kind] = [current(), topField(area.value, 'apiVersion'), topField(area.value, 'kind')];
    if (!line?.path.length || !kind || !/^(\w[\w.-]*\/)?\w+$/.test(version)) return;
    if (!documents.has(version)) documents.set(version, json(`/openapi/v3/${version.includes('/') ? 'apis' : 'api'}/${version}`));
    const text = await documents.get(version)?.then(({components}) => describe(components.schemas, kind, line.path),
      error => `Cannot read the schema: ${error.message}`);
    if (line === current()) fill(help, h('code', null, line.path.join('.')), ` ${text}`);
  };
  // Inserted text can cause an event for each of its lines.
  area.addEventListener('input', throttled(draw, 0));
  ['click', 'keyup'].forEach(type => area.addEventListener(type, throttled(explain, 0)));
  draw();
  return {
    elements: [h('div.yaml.panel.fill', null, numbers, copy, area), help],
    setText: (/** @type {string} */ text) => { area.value = text; draw(); },
  };
}
