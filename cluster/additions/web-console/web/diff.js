// Compares and merges texts line by line.

/** Limit for the product of the numbers of lines that are compared. Beyond it all of them count as changed. */
const MAX_COMPARISONS = 4e6;

/** Returns the lines of both texts, each after ' ', '-' or '+'. */
export function diff(before, after) {
  const [old, now] = [before, after].map(text => text ? text.trimEnd().split('\n') : []);
  if (old.length * now.length > MAX_COMPARISONS) return [...old.map(line => `-${line}`), ...now.map(line => `+${line}`)];
  const common = Array.from({length: old.length + 1}, () => new Uint32Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = now.length - 1; j >= 0; j--) common[i][j] = old[i] === now[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  const lines = [];
  for (let i = 0, j = 0; i < old.length || j < now.length;) {
    if (old[i] === now[j]) { lines.push(` ${old[i++]}`); j++; }
    else if (j === now.length || (i < old.length && common[i + 1][j] >= common[i][j + 1])) lines.push(`-${old[i++]}`);
    else lines.push(`+${now[j++]}`);
  }
  return lines;
}

/** Returns the changes from `base` to `text`: each replaces the lines from `start` to before `end`. */
function hunks(base, text) {
  const found = [];
  let position = 0;
  for (const line of diff(base, text)) {
    if (line[0] !== ' ' && found.at(-1)?.end !== position) found.push({start: position, end: position, lines: []});
    if (line[0] === '+') found.at(-1).lines.push(line.slice(1));
    else position++;
    if (line[0] === '-') found.at(-1).end = position;
  }
  return found;
}

/** Returns `base` with the changes of both texts; null if they change the same or neighbouring lines. */
export function merge(base, mine, theirs) {
  const all = [...hunks(base, mine), ...hunks(base, theirs)].sort((a, b) => b.start - a.start);
  if (all.some((hunk, index) => index > 0 && hunk.end >= all[index - 1].start)) return null;
  const lines = base.trimEnd().split('\n');
  all.forEach(({start, end, lines: added}) => lines.splice(start, end - start, ...added));
  return `${lines.join('\n')}\n`;
}
