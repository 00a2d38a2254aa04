"use strict";
const byId = (id) => document.getElementById(id);
const all = (selector, root = document) => [...root.querySelectorAll(selector)];
// Labels such as "Violated if" occur in every row, so only values are searched.
const rows = all("[data-verdict]").map((element) => ({
  element,
  text: all("summary, dd", element).map((part) => part.textContent).join(" ").toLowerCase(),
}));

function filter() {
  const words = byId("search").value.toLowerCase().split(/\s+/);
  const verdict = byId("verdict").value;
  for (const { element, text } of rows) {
    element.hidden = !words.every((word) => text.includes(word)) || !["", element.dataset.verdict].includes(verdict);
  }
  for (const area of all(".area")) area.hidden = !area.querySelector("details:not([hidden])");
  byId("shown").value = `${rows.filter((row) => !row.element.hidden).length} of ${rows.length} shown`;
}

function reveal(hash) {
  const target = byId(hash.slice(1));
  if (!target) return;
  if (target.hidden) {
    byId("search").value = byId("verdict").value = "";
    filter();
  }
  if (target.matches("details")) target.open = true;
  target.scrollIntoView();
}

byId("filters").hidden = false;
byId("filters").addEventListener("input", filter);
byId("expand").addEventListener("change", (event) => rows.forEach((row) => (row.element.open = event.target.checked)));
addEventListener("click", (event) => event.target.hash && reveal(event.target.hash));
addEventListener("hashchange", () => reveal(location.hash));
addEventListener("beforeprint", () => {
  const closed = all("details.print:not([open])");
  closed.forEach((element) => (element.open = true));
  addEventListener("afterprint", () => closed.forEach((element) => (element.open = false)), { once: true });
});
filter();
reveal(location.hash);
