// The bar chart of a SQL result. The event "result" on #bars has the whole result (see sql/messages.py).
(() => {
  "use strict";

  const figure = document.getElementById("bars");
  const plot = figure.querySelector(".plot");
  const rounded = new Intl.NumberFormat("en", { maximumFractionDigits: 2, maximumSignificantDigits: 3, roundingPriority: "morePrecision" });
  const cell = (className, textContent = "") => Object.assign(document.createElement("div"), { className, textContent });
  const label = (text) => (text?.includes(".") ? rounded.format(text).replaceAll(",", "") : (text ?? "NULL"));

  // Each column has its own scale, because a count and an average have different units.
  const barsOf = (texts, colour) => {
    const values = texts.map(Number).map((value) => (Number.isFinite(value) ? value : 0));
    const low = Math.min(0, ...values);
    const span = Math.max(0, ...values) - low || 1;
    return values.map((value) => {
      const bar = cell("bar");
      bar.style.marginLeft = `${(100 * (Math.min(value, 0) - low)) / span}%`;
      bar.style.width = value ? `max(1px, ${(100 * Math.abs(value)) / span}%)` : "0";
      bar.style.background = `var(--line-${colour})`;
      return bar;
    });
  };

  figure.addEventListener("result", ({ detail: { bars, columns, rows } }) => {
    figure.hidden = !bars;
    if (!bars) return;
    const count = bars.categories.length;
    plot.style.gridTemplate = `repeat(${count + 1}, auto) / fit-content(30%) repeat(${bars.columns.length}, auto minmax(1rem, 1fr))`;
    plot.replaceChildren(cell(""), ...bars.categories.map((category) => cell("category", category)));
    for (const [colour, column] of bars.columns.entries()) {
      const texts = rows.slice(0, count).map((row) => row[column]);
      plot.append(cell(""), ...texts.map((text) => cell("n", label(text))));
      plot.append(cell("title", columns[column].name), ...barsOf(texts, colour));
    }
    const notes = [];
    if (count < rows.length) notes.push(`The first ${count} of ${rows.length} rows.`);
    if (bars.omitted) notes.push(`The first ${bars.columns.length} of ${bars.columns.length + bars.omitted} number columns.`);
    if (bars.columns.length > 1) notes.push("Each column has its own scale.");
    figure.querySelector("figcaption").textContent = notes.join(" ");
  });
})();
