// Navigation between anomalies: zoom to one, and highlight its operations and its card.

let current = -1;

function marksOf(anomaly) {
  return anomaly.ops.map((index) => ops.place.get(index)).filter((at) => at !== undefined);
}

function showAnomaly(number) {
  const anomaly = meta.anomalies[number];
  if (!ops || !anomaly) return;
  current = number;
  const marks = marksOf(anomaly);
  if (!marks.length) return;
  const from = Math.min(...marks.map(startMs));
  const to = Math.max(...marks.map((at) => (ops.d[at] < 0 ? startMs(at) : stopMs(at))));
  const pad = Math.max((to - from) * 0.15, 2);
  showRows(marks);
  setView(from - pad, to + pad);
}

// Expand the collapsed cards that contain the target of a link.
function reveal(hash) {
  if (hash) $(hash.slice(1))?.closest(".repeats")?.setAttribute("open", "");
}

// On a narrow screen a diagram scrolls sideways.  Start with the offending operation's label in view.
function revealOffenders() {
  for (const label of all(".picture .offender .label")) {
    const scroller = label.closest(".scroll");
    const [inner, outer] = [label, scroller].map((element) => element.getBoundingClientRect());
    if (inner.left >= outer.left && inner.right <= outer.right) continue;
    scroller.scrollLeft += (inner.left + inner.right - outer.left - outer.right) / 2;
  }
}

function stepAnomaly(step) {
  const total = meta.anomalies.length;
  if (!ops || !total) return;
  const next = current < 0 ? (step > 0 ? 0 : total - 1) : (current + step + total) % total;
  showAnomaly(next);
  const marks = marksOf(meta.anomalies[next]);
  if (marks.length) choose(marks[marks.length - 1], { keep: true });
  const { kind, key } = meta.anomalies[next];
  $("current").textContent = `anomaly ${next + 1} of ${total}: ${kind}${key && ` on key ${key}`}`;
  const card = $(`anomaly-${next + 1}`);
  for (const other of all(".card.current")) other.classList.remove("current");
  if (card) card.classList.add("current");
  strips.scrollIntoView({ block: "start" });
}
