// Search within the selected time range, and the detail panel for one operation.

const PAGE = 50;
let found = [];
let page = 0;
let haystack = null;
let filtered = false; // whether a filter is active
let matches = null; // 1 for each operation that matches the filter
let requested; // the operation whose index is the query
let appliedFilter = ""; // the filter for which `matches` was computed

function haystackOf(at) {
  if (!haystack) haystack = new Array(ops.n_);
  haystack[at] ??= [
    `#${ops.i[at]}`, `process:${processName(at)}`, `p:${processName(at)}`, `f:${text("f", at)}`, `key:${text("k", at)}`,
    `node:${text("n", at)}`, `value:${valueText(at)}`, OUTCOMES[ops.o[at]], text("x", at), text("g", at),
  ].join(" ").toLowerCase() + " ";
  return haystack[at];
}

function startSearch() {
  const options = (column, none) => [make("option", { value: "" }, none),
    ...[...new Set(ops[column])].filter((place) => place >= 0).map((place) => ops.texts[place])
      .sort(new Intl.Collator("en", { numeric: true }).compare).slice(0, 500).map((name) => make("option", { value: name }, name.slice(0, 60)))];
  $("filter-f").replaceChildren(...options("f", "any function"));
  $("filter-node").replaceChildren(...options("n", "any node"));
  $("filter-node").hidden = $("filter-node").length < 2;
  let waiting = 0;
  for (const id of FILTERS) {
    $(id).addEventListener("input", () => { clearTimeout(waiting); waiting = setTimeout(refilter, 120); });
  }
  $("clear").addEventListener("click", () => { for (const id of FILTERS) $(id).value = ""; refilter(); });
  $("earlier").addEventListener("click", () => { page -= 1; list(); });
  $("later").addEventListener("click", () => { page += 1; list(); });
}

const FILTERS = ["query", "filter-f", "filter-outcome", "filter-node", "filter-key", "filter-process"];

function refilter() {
  const wanted = FILTERS.map((id) => $(id).value.trim()).join("\u0001");
  if (wanted === appliedFilter) return;
  appliedFilter = wanted;
  filter();
  page = 0;
  search();
  layRows();
  refresh();
}

function filter() {
  const words = $("query").value.toLowerCase().split(/\s+/).filter(Boolean);
  requested = words.length === 1 && /^#?\d+$/.test(words[0]) ? ops.place.get(+words[0].replace("#", "")) : undefined;
  const place = (name) => (name ? ops.texts.indexOf(name) : null);
  const exact = [["f", place($("filter-f").value)], ["n", place($("filter-node").value)], ["k", place($("filter-key").value.trim())]]
    .filter(([, wanted]) => wanted !== null);
  const outcome = $("filter-outcome").value;
  if (outcome) exact.push(["o", OUTCOMES.indexOf(outcome)]);
  const process = $("filter-process").value.trim();
  filtered = words.length > 0 || exact.length > 0 || process !== "";
  if (!filtered) { matches = null; return; }
  matches = new Uint8Array(ops.n_);
  for (let at = 0; at < ops.n_; at++) {
    if (!exact.every(([column, wanted]) => ops[column][at] === wanted)) continue;
    if (process && processName(at) !== process) continue;
    const hay = words.length && at !== requested ? haystackOf(at) : "";
    // A field term or an index must match exactly, so that process:1 does not match process 12.
    if (at === requested || words.every((word) => hay.includes(/[:#]/.test(word) ? `${word} ` : word))) matches[at] = 1;
  }
}

// List the operations that match the filter and overlap the selected range.
function search() {
  if (!ops) return;
  found = [];
  for (const at of within(...view)) if (!filtered || matches[at]) found.push(at);
  if (requested !== undefined) found = [requested, ...found.filter((at) => at !== requested)];
  page = Math.min(page, Math.max(0, Math.ceil(found.length / PAGE) - 1));
  list();
  if (mode === "k" || filtered) layRows();
}

function cell(content, kind) {
  return kind ? make("td", { class: kind }, content) : make("td", {}, content);
}

function list() {
  const body = $("results").tBodies[0];
  const first = page * PAGE;
  const shown = found.slice(first, first + PAGE);
  body.replaceChildren(...shown.map((at) => {
    const end = ops.e[at] > 0 ? `–${ops.i[at] + ops.e[at]}` : "";
    const outcome = make("span", { class: `outcome ${OUTCOMES[ops.o[at]]}` }, OUTCOMES[ops.o[at]]);
    const last = make("td", {}, outcome);
    if (text("x", at)) last.append(" ", make("small", {}, text("x", at)));
    const link = make("a", { href: `#op=${ops.i[at]}` }, `${ops.i[at]}${end}`);
    const value = valueText(at);
    return make("tr", { "data-op": ops.i[at], class: at === chosen ? "chosen" : "" },
      cell(link, "n"), cell(seconds(startMs(at)), "n"), cell(span(ops.d[at]), "n"), cell(processName(at), "n"),
      cell(text("n", at)), cell(text("f", at)), cell(text("k", at)),
      cell(value.length > 200 ? `${value.slice(0, 199)}…` : value, "value"), last);
  }));
  const where = isWhole() ? "" : ` in this time range${filtered ? "" : ` (${count(ops.n_)} in total)`}`;
  const range = found.length ? `${(first + 1).toLocaleString("en")}–${(first + shown.length).toLocaleString("en")} of ` : "";
  $("hits").textContent = `${range}${found.length.toLocaleString("en")}${where}`;
  $("earlier").disabled = page === 0;
  $("later").disabled = first + PAGE >= found.length;
}

// Select an operation.  `show` always zooms to it, and `keep` never changes the view.
function choose(at, { show = false, keep = false } = {}) {
  chosen = at;
  for (const row of all("tr.chosen")) row.classList.remove("chosen");
  for (const row of all(`tr[data-op="${ops.i[at]}"]`)) row.classList.add("chosen");
  detail(at);
  showRows([at]);
  const width = Math.min(meta.end, Math.max(ops.d[at] < 0 ? 0 : stopMs(at) - startMs(at), 1) * 12);
  const outside = startMs(at) < view[0] || startMs(at) > view[1];
  if (!keep && (show || outside)) setView(startMs(at) - width / 2, startMs(at) + width / 2);
  refresh();
  writeAddress();
}

// Return the lines of the history that hold an operation, if this page truncates it.
function fullValueLocation(at) {
  if (!["a", "r", "x", "g"].some((column) => ops.cut.has(ops[column][at]))) return "";
  const lines = [ops.i[at], ops.i[at] + ops.e[at]].map((index) => count(index + 1));
  return ops.e[at] > 0 ? `history.jsonl, lines ${lines.join(" and ")}` : `history.jsonl, line ${lines[0]}`;
}

function neighbor(at, step, same) {
  for (let next = at + step; next >= 0 && next < ops.n_; next += step) if (ops[same][next] === ops[same][at]) return next;
  return -1;
}

function countConcurrent(at) {
  // Count the concurrent operations on the same key, which may explain its result.
  let count = 0;
  for (const other of within(startMs(at), stopMs(at))) if (other !== at && ops.k[other] === ops.k[at]) count++;
  return count;
}

function detail(at) {
  const end = ops.e[at] > 0 ? ` and ${ops.i[at] + ops.e[at]}` : "";
  const rows = [
    ["events", `${ops.i[at]}${end}`], ["process", `${processName(at)} (worker ${ops.w[at]})`], ["node", text("n", at)],
    ["function", text("f", at)], ["key", text("k", at)],
    ["full value in", fullValueLocation(at)], ["argument", text("a", at)], ["result", text("r", at)],
    ["outcome", OUTCOMES[ops.o[at]]], ["error", text("x", at)], ["extra data", text("g", at)],
    ["invoked", seconds(startMs(at), 6)], ["completed", ops.d[at] < 0 ? "never" : seconds(stopMs(at), 6)],
    ["latency", span(ops.d[at])], ["concurrent operations", `${countConcurrent(at)} on the same key`],
    ["faults when invoked", bandsAt(startMs(at)).join("; ") || "none"],
  ].filter(([, value]) => value !== "");
  const body = make("tbody", {}, ...rows.map(([name, value]) =>
    make("tr", {}, make("th", { scope: "row" }, name), make("td", {}, value))));
  const close = make("button", { type: "button", "aria-label": "Close" }, "✕");
  close.addEventListener("click", closeDetail);
  const row = make("div", { class: "row" });
  for (const [label, step, same] of [["‹ same process", -1, "p"], ["same process ›", 1, "p"], ["‹ same key", -1, "k"], ["same key ›", 1, "k"]]) {
    const button = make("button", { type: "button" }, label);
    const next = neighbor(at, step, same);
    button.disabled = next < 0;
    button.addEventListener("click", () => choose(next));
    row.append(button);
  }
  const panel = $("detail");
  panel.replaceChildren(
    make("header", {}, make("h3", {}, `Operation #${ops.i[at]}`), close),
    make("table", { class: "pairs" }, body), row);
  panel.hidden = false;
}

function closeDetail() {
  $("detail").hidden = true;
  chosen = -1;
  for (const row of all("tr.chosen")) row.classList.remove("chosen");
  writeAddress();
  refresh();
}
