// The screen of a terminal, with the control sequences of xterm that shells, editors and pagers use. It has no elements.

const HISTORY_LINES = 1000;
const BLANK = [' ', {}];
const COLOURS = ['#0d1014', '#f07178', '#8fd19e', '#e6c07b', '#6cb0f5', '#c792ea', '#6fd0d8', '#dfe5ec',
  '#7d8899', '#ff939a', '#aaf0b8', '#ffdb94', '#94c8ff', '#deb0ff', '#97ecf2', '#ffffff'];
// A control sequence, a string for the window, another escape sequence, or one character.
const TOKEN = /\x1b\[([?>=]?)([\d;:]*)[ -/]*([@-~])|\x1b[\]P][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b([ -/]*[0-OQ-Z\\^-~])|([^\x1b])/yu;

function colour(index) {
  if (index < 16) return COLOURS[index];
  const level = place => [0, 95, 135, 175, 215, 255][Math.floor((index - 16) / place) % 6];
  return `rgb(${index < 232 ? [36, 6, 1].map(level) : Array(3).fill(10 * index - 2312)})`;
}

export class Screen {
  /** Rows of cells. A cell is a character and its style. */
  rows = [];
  history = [];
  x = 0; y = 0; style = {}; showsCursor = true; applicationKeys = false;
  #pending = ''; #saved = [0, 0]; #main = null;

  /** `reply` gets the answers to queries of the program. */
  constructor(reply) { this.reply = reply; }

  resize(width, height) {
    for (; this.y >= height; this.y--) this.history.push(this.rows.shift());
    Object.assign(this, {width, height, top: 0, bottom: height - 1, x: Math.min(this.x, width - 1)});
    this.rows = Array.from({length: height}, (_, y) => Array.from({length: width}, (_, x) => this.rows[y]?.[x] ?? BLANK));
  }

  write(text) {
    text = this.#pending + text;
    let at = 0;
    while (at < text.length) {
      TOKEN.lastIndex = at;
      const match = TOKEN.exec(text);
      // The rest of a sequence may come with the next text.
      if (!match && text.length - at < 256 && !/[\r\n]/.test(text.slice(at))) break;
      const [whole, prefix, parameters, command, escape, character] = match ?? [' '];
      at += whole.length;
      if (command) this.#control(prefix, parameters.split(/[;:]/).map(Number), command);
      else if (escape) this.#escape(escape);
      else if (character) this.#character(character);
    }
    this.#pending = text.slice(at);
  }

  #blank(length = this.width) { return Array(length).fill([' ', {background: this.style.background}]); }

  /** Moves the rows from `top` to the end of the scrolling region up, or down if `count` is negative. */
  #scroll(top, count) {
    for (let left = Math.min(Math.abs(count), this.height); left > 0 && top <= this.bottom; left--) {
      const [removed] = this.rows.splice(count > 0 ? top : this.bottom, 1);
      this.rows.splice(count > 0 ? this.bottom : top, 0, this.#blank());
      if (count > 0 && top === 0 && !this.#main && this.history.push(removed) > HISTORY_LINES) this.history.shift();
    }
  }

  #moveTo(x, y) { [this.x, this.y] = [Math.max(0, Math.min(x, this.width - 1)), Math.max(0, Math.min(y, this.height - 1))]; }

  #lineFeed() { this.y === this.bottom ? this.#scroll(this.top, 1) : this.y = Math.min(this.y + 1, this.height - 1); }

  #character(character) {
    if (character === '\r') this.x = 0;
    else if (character === '\n') this.#lineFeed();
    else if (character === '\b') this.#moveTo(Math.min(this.x, this.width - 1) - 1, this.y);
    else if (character === '\t') this.#moveTo((this.x | 7) + 1, this.y);
    else if (character >= ' ') {
      if (this.x === this.width) { this.x = 0; this.#lineFeed(); }
      this.rows[this.y][this.x++] = [character, this.style];
    }
  }

  #escape(command) {
    if (command === '7') this.#saved = [this.x, this.y];
    if (command === '8') this.#moveTo(...this.#saved);
    if (command === 'D') this.#lineFeed();
    if (command === 'M') this.y === this.top ? this.#scroll(this.top, -1) : this.#moveTo(this.x, this.y - 1);
  }

  #control(prefix, parameters, command) {
    if (prefix) return prefix === '?' && 'hl'.includes(command) && parameters.forEach(mode => this.#mode(mode, command === 'h'));
    const [{x, y, width}, [first, second]] = [this, parameters];
    const [count, row] = [Math.min(first || 1, 9999), this.rows[y]];
    const erase = (from, to) => row.fill(this.#blank(1)[0], from, to);
    const eraseInLine = () => erase(first ? 0 : x, first === 1 ? x + 1 : width);
    const position = () => this.#moveTo((second || 1) - 1, count - 1);
    ({
      A: () => this.#moveTo(x, y - count), B: () => this.#moveTo(x, y + count),
      C: () => this.#moveTo(x + count, y), D: () => this.#moveTo(x - count, y),
      E: () => this.#moveTo(0, y + count), F: () => this.#moveTo(0, y - count),
      G: () => this.#moveTo(count - 1, y), d: () => this.#moveTo(x, count - 1), H: position, f: position,
      J: () => { eraseInLine(); this.rows = this.rows.map((own, at) => at !== y && (first > 1 || (at < y) === (first === 1)) ? this.#blank() : own); },
      K: eraseInLine, X: () => erase(x, x + count),
      L: () => this.#scroll(y, -count), M: () => this.#scroll(y, count),
      S: () => this.#scroll(this.top, count), T: () => this.#scroll(this.top, -count),
      P: () => row.push(...this.#blank(row.splice(x, count).length)),
      '@': () => { row.splice(x, 0, ...this.#blank(count)); row.length = width; },
      m: () => this.#setStyle(parameters),
      n: () => first === 6 && this.reply(`\x1b[${y + 1};${Math.min(x + 1, width)}R`),
      r: () => { [this.top, this.bottom] = [count, second || this.height].map(own => Math.min(own, this.height) - 1); this.#moveTo(0, 0); },
      s: () => this.#escape('7'), u: () => this.#escape('8'),
    })[command]?.();
  }

  #mode(mode, isSet) {
    if (mode === 1) this.applicationKeys = isSet;
    if (mode === 25) this.showsCursor = isSet;
    // The alternate screen of full-screen programs.
    if (![47, 1047, 1049].includes(mode) || isSet === !!this.#main) return;
    const {rows, x, y} = this;
    Object.assign(this, this.#main ?? {rows: []});
    this.#main = isSet ? {rows, x, y} : null;
    this.resize(this.width, this.height);
  }

  #setStyle(codes) {
    let style = {...this.style};
    while (codes.length) {
      const code = codes.shift();
      const layer = [3, 9].includes(Math.floor(code / 10)) ? 'colour' : 'background';
      if (code === 0) style = {};
      else if (code < 30) Object.assign(style, {1: {bold: true}, 22: {bold: false}, 4: {underline: true}, 24: {underline: false}, 7: {inverse: true}, 27: {inverse: false}}[code]);
      else if (code === 38 || code === 48) style[layer] = codes.shift() === 5 ? colour(codes.shift()) : `rgb(${codes.splice(0, 3)})`;
      else if (code < 50 || code >= 90) style[layer] = code % 10 === 9 ? undefined : colour(code % 10 + (code >= 90 ? 8 : 0));
    }
    this.style = style;
  }
}
