"use strict";
// Run selection and live updates.  Without JavaScript, both fall back to links and forms.
(() => {
  const compare = document.getElementById("compare");
  const boxes = [...document.querySelectorAll("input[name=run][type=checkbox]")];

  function tick(event) {
    const wanted = +compare.dataset.ticks;
    const ticked = boxes.filter((box) => box.checked);
    // Selecting one run too many deselects another.
    if (ticked.length > wanted) ticked.find((box) => box !== event.target).checked = false;
    compare.disabled = ticked.length < wanted;
    for (const box of boxes) box.closest("tr").classList.toggle("chosen", box.checked);
  }

  const live = document.getElementById("live");
  const lost = document.getElementById("lost");

  async function follow() {
    let wait = 1000;
    if (!document.hidden) {
      try {
        const answer = await fetch("?part=live", { cache: "no-store" });
        if (answer.status !== 200) return location.reload();
        live.innerHTML = await answer.text();
        lost.hidden = true;
      } catch {
        lost.textContent = "Lost the connection to splitbrain serve. This page shows the last update.";
        lost.hidden = false;
        wait = 5000;
      }
    }
    setTimeout(follow, wait);
  }

  if (compare) {
    for (const box of boxes) box.addEventListener("change", tick);
    addEventListener("pageshow", tick);
    tick({});
  }
  if (live) setTimeout(follow, 1000);
  document.documentElement.classList.add("scripted", "ready");
})();
