// The chart of a SQL result. The event "series" on #chart has {times: [seconds], lines: [[title, values]], omitted},
// or null if the result is no time series.
(() => {
  "use strict";

  const HEIGHT = 220;
  const DAY = "{YYYY}-{MM}-{DD}";
  // uPlot's table of tick labels: from which step in seconds, the label, and what a new year, month or day adds.
  const TICKS = [
    [86400, DAY, null, null, null, null, null, null, 1],
    [60, "{HH}:{mm}", `\n${DAY}`, null, `\n${DAY}`, null, null, null, 1],
    [1, "{HH}:{mm}:{ss}", `\n${DAY}`, null, `\n${DAY}`, null, null, null, 1],
    [0.001, "{HH}:{mm}:{ss}.{fff}", `\n${DAY}`, null, `\n${DAY}`, null, null, null, 1],
  ];
  const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
  const figure = document.getElementById("chart");
  const place = figure.querySelector(".plot");
  let chart = null;
  let plot = null;

  // A canvas cannot resolve light-dark(), so an element does it.
  const colour = (name) => {
    place.style.outlineColor = `var(--${name})`;
    return getComputedStyle(place).outlineColor;
  };
  const fromZero = (_, low, high) => [Math.min(low ?? 0, 0) * 1.05, high > 0 ? high * 1.05 : Number(!low)];
  const moment = (_, time) => (time === null ? "–" : new Date(time * 1000).toISOString().replace("T", " ").replace(/(\.000)?Z/, ""));

  const draw = () => {
    plot?.destroy();
    plot = null;
    figure.hidden = !chart;
    if (!chart) return;
    const axis = { stroke: colour("soft"), grid: { stroke: colour("line"), width: 1 }, ticks: { show: false } };
    const lines = chart.lines.map(([label, values], index) => ({
      label,
      stroke: colour(`line-${index}`),
      width: 2,
      value: (_, value) => value ?? "–",
      points: values.includes(null) ? { show: true, size: 4 } : {}, // a value between two gaps has no line
    }));
    const options = {
      width: place.clientWidth,
      height: HEIGHT,
      cursor: { y: false },
      tzDate: (time) => uPlot.tzDate(new Date(time * 1000), "Etc/UTC"),
      scales: { y: { range: fromZero } },
      axes: [{ ...axis, space: 90, values: TICKS }, { ...axis, size: 56, values: (_, splits) => splits.map(short.format) }],
      series: [{ label: "UTC", value: moment }, ...lines],
    };
    plot = new uPlot(options, [chart.times, ...chart.lines.map(([, values]) => values)], place);
    figure.querySelector("figcaption").textContent = chart.omitted ? `The largest ${lines.length} of ${lines.length + chart.omitted} lines.` : "";
  };

  figure.addEventListener("series", (event) => {
    chart = event.detail;
    draw();
  });
  addEventListener("resize", () => plot?.setSize({ width: place.clientWidth, height: HEIGHT }));
  new MutationObserver(draw).observe(document.documentElement, { attributeFilter: ["data-theme"] });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
})();
