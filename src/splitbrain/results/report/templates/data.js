// Small helpers, and decoding of the embedded operations into columns.

const $ = (id) => document.getElementById(id);
const all = (selector, root = document) => [...root.querySelectorAll(selector)];
const meta = JSON.parse($("meta").textContent);
const OUTCOMES = ["ok", "fail", "info"];

// Elements are built with the DOM API, never parsed from text, so values cannot inject markup.
function make(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

// A history without timestamps is drawn with one event per second, so seconds are event numbers.
const fixed = (value, digits) => value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
const seconds = (ms, digits = 3) => (meta.timeless ? fixed(ms / 1000, 0) : `${fixed(ms / 1000, digits)} s`);
const count = (number) => Math.round(number).toLocaleString("en");

function span(us) {
  if (us < 0) return "no response";
  if (meta.timeless) return "";
  if (us < 1000) return `${us} µs`;
  if (us < 1e6) return `${(us / 1e3).toPrecision(3)} ms`;
  return `${(us / 1e6).toFixed(2)} s`;
}

// Columns: i index, e offset of the completion's index, t start in µs, d latency in µs (-1 if none),
// p process, w worker, o outcome, s 1 if the operation represents `meta.weight` operations.
// These columns hold positions in `texts` (-1 if none): f function, k key, a argument, r result,
// n node, x error, g extra data.  `cut` holds the positions of the texts that were truncated.
// `names` maps a process to its client's name in a history file, if that is not its number.
let ops = null;

function sums(differences) {
  let total = 0;
  return Float64Array.from(differences, (difference) => (total += difference));
}

async function unpack() {
  const text = $("operations").textContent.trim();
  if (!text) return;
  if (!("DecompressionStream" in window)) {
    if ($("hits")) $("hits").textContent = "Search requires a browser from 2023 or later.";
    return;
  }
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < binary.length; at++) bytes[at] = binary.charCodeAt(at);
  const stream = new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"));
  const loaded = await new Response(stream).json();
  for (const name of ["e", "w", "f", "k", "a", "r", "n", "x", "g"]) loaded[name] = Int32Array.from(loaded[name]);
  for (const name of ["o", "s"]) loaded[name] = Uint8Array.from(loaded[name]);
  for (const name of ["d", "p"]) loaded[name] = Float64Array.from(loaded[name]);
  loaded.i = sums(loaded.i);
  loaded.t = sums(loaded.t);
  loaded.n_ = loaded.i.length;
  loaded.longest = loaded.d.reduce((most, length) => Math.max(most, length), 0);
  loaded.cut = new Set(loaded.cut);
  loaded.open = []; // operations that never completed overlap every later time range
  for (let at = 0; at < loaded.n_; at++) if (loaded.d[at] < 0) loaded.open.push(at);
  loaded.place = new Map();
  for (let at = 0; at < loaded.n_; at++) {
    loaded.place.set(loaded.i[at], at);
    if (loaded.e[at] > 0) loaded.place.set(loaded.i[at] + loaded.e[at], at);
  }
  ops = loaded;
}

const processName = (at) => ops.names[ops.p[at]] ?? `${ops.p[at]}`;
const text = (column, at) => (ops[column][at] < 0 ? "" : ops.texts[ops[column][at]]);
const startMs = (at) => ops.t[at] / 1000;
const stopMs = (at) => (ops.d[at] < 0 ? Math.max(meta.end, startMs(at)) : (ops.t[at] + ops.d[at]) / 1000);

// The completion of a write repeats its argument, which is shown only once.
function valueText(at) {
  const argument = text("a", at);
  const result = text("r", at);
  if (ops.o[at] === 0 && !argument && !result) return "nil";
  if (!result || result === argument) return argument;
  return argument ? `${argument} → ${result}` : `→ ${result}`;
}

// Return the position of the first operation that starts at or after `us`.
function firstFrom(us) {
  let low = 0;
  let high = ops.n_;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (ops.t[middle] < us) low = middle + 1;
    else high = middle;
  }
  return low;
}

// Yield the operations that overlap a time range, ordered by start time.
function* within(from, to) {
  const first = firstFrom(from * 1000 - ops.longest);
  for (const at of ops.open) {
    if (at >= first) break;
    yield at;
  }
  for (let at = first, until = firstFrom(to * 1000 + 1); at < until; at++) if (stopMs(at) >= from) yield at;
}
