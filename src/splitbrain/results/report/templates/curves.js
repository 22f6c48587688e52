"use strict";
// Optional enhancements: a tooltip with the values under the pointer, and a legend that hides or highlights lines.
(() => {
  document.documentElement.classList.add("scripted");
  const strips = document.getElementById("strips");
  const tip = document.getElementById("tip");
  const { step, arms, curves } = JSON.parse(document.getElementById("data").textContent);
  const shown = arms.map(() => true);

  for (const box of document.querySelectorAll("[data-arm]")) {
    box.addEventListener("change", () => {
      const arm = +box.dataset.arm;
      shown[arm] = box.checked;
      box.parentNode.classList.toggle("off", !box.checked);
      for (const path of strips.querySelectorAll(`path.a${arm}`)) path.classList.toggle("off", !box.checked);
    });
    for (const [event, lit] of [["pointerenter", true], ["pointerleave", false]]) {
      box.parentNode.addEventListener(event, () => {
        strips.classList.toggle("one", lit);
        for (const path of strips.querySelectorAll(`path.a${box.dataset.arm}`)) path.classList.toggle("lit", lit);
      });
    }
  }

  function showTooltip(event) {
    const plot = event.target.closest(".strip:not(.axis) .plot");
    const cross = strips.querySelector(".cross");
    const kind = plot?.parentNode.id.replace("strip-", "");
    tip.hidden = cross.hidden = !curves[kind]?.some(Boolean);
    if (tip.hidden) return;
    const box = plot.getBoundingClientRect();
    const steps = curves[kind].find(Boolean).length;
    const at = Math.min(steps - 1, Math.max(0, Math.floor(((event.clientX - box.left) / box.width) * steps)));
    cross.style.left = `${event.clientX - strips.getBoundingClientRect().left}px`;
    const head = document.createElement("b");
    head.textContent = `${+((at * step) / 1000).toFixed(2)} s`;
    const lines = arms.flatMap((name, arm) => {
      const value = curves[kind][arm]?.[at];
      if (!shown[arm] || value === undefined) return [];
      const line = document.createElement("div");
      line.textContent = `${name}: ${value === null ? "none" : value}${value !== null && kind === "latency" ? " ms" : ""}`;
      return [line];
    });
    tip.replaceChildren(head, ...lines);
    const left = event.clientX + 16 + tip.offsetWidth > innerWidth ? event.clientX - tip.offsetWidth - 14 : event.clientX + 16;
    tip.style.left = `${Math.max(4, left)}px`;
    tip.style.top = `${Math.min(innerHeight - tip.offsetHeight - 6, event.clientY + 14)}px`;
  }

  strips?.addEventListener("pointermove", showTooltip);
  strips?.addEventListener("pointerleave", () => { tip.hidden = true; strips.querySelector(".cross").hidden = true; });
  document.documentElement.classList.add("ready");
})();
