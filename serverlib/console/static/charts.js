// <data-chart> draws the JSON in its `data-chart` attribute with Apache ECharts (see charts.html).
// Everything is drawn on a canvas, also the tooltips, so no HTML is ever built from data.

const PALETTE = ["#2f7ed8", "#f08c00", "#2f9e77", "#ae5bd4", "#e0526c", "#15aabf", "#94a024", "#8792a2"];
const THEMES = {
  light: { text: "#1f2937", muted: "#556070", line: "#e5e7eb", surface: "#ffffff", land: "#e8eef7", coast: "#c3d0e3" },
  dark: { text: "#e5e7eb", muted: "#a3adbd", line: "#474747", surface: "#262626", land: "#313a48", coast: "#465368" },
};
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const root = document.documentElement;
const numbers = new Intl.NumberFormat(root.lang, {
  maximumFractionDigits: 2,
  maximumSignificantDigits: 3,
  roundingPriority: "morePrecision",
});

/** Return functions that scale and format values. Bytes are scaled, so that the ticks are round. */
function unitOf(unit, values) {
  let [factor, suffix] = [1, unit === "percent" ? "%" : ` ${unit}`.trimEnd()];
  if (unit === "bytes") {
    const largest = values.reduce((a, b) => Math.max(a, b), 1);
    const power = Math.min(Math.floor(Math.log2(largest) / 10), BYTE_UNITS.length - 1);
    [factor, suffix] = [1024 ** power, ` ${BYTE_UNITS[power]}`];
  }
  return {
    scale: (value) => (value === null ? null : value / factor),
    format: (value) => (Number.isFinite(value) ? numbers.format(value) + suffix : "–"),
  };
}

/** Return the options that lines and bars share. */
function cartesian(names, unit, theme) {
  const axis = {
    axisLabel: { color: theme.muted, hideOverlap: true },
    axisLine: { lineStyle: { color: theme.line } },
    axisTick: { show: false },
    splitLine: { lineStyle: { color: theme.line } },
  };
  const text = { color: theme.muted };
  const legend = { type: "scroll", top: 0, left: 0, icon: "circle", itemWidth: 10, itemGap: 16 };
  return {
    axis,
    valueAxis: { ...axis, type: "value", splitNumber: 3, axisLabel: { ...axis.axisLabel, formatter: unit.format } },
    options: {
      grid: { left: 4, right: 12, top: names.length > 1 ? 36 : 12, bottom: 4 },
      legend: { ...legend, show: names.length > 1, data: names, textStyle: text, pageTextStyle: text },
      tooltip: { trigger: "axis", valueFormatter: unit.format },
    },
  };
}

function lines({ series, band, unit: unitName }, theme) {
  const named = band ? [...series, band] : series;
  const unit = unitOf(unitName, named.flatMap((each) => each.points.map((point) => point.at(-1))));
  const { axis, valueAxis, options } = cartesian(named.map((each) => each.name), unit, theme);
  const drawn = series.map(({ name, points, dashed }) => ({
    name,
    type: "line",
    showSymbol: points.filter(([, value]) => value !== null).length < 3,
    lineStyle: { width: 2, type: dashed ? "dashed" : "solid" },
    areaStyle: { opacity: named.length === 1 ? 0.1 : 0 },
    data: points.map(([at, value]) => [at, unit.scale(value)]),
  }));
  if (band) {
    // ECharts has no band: its height is stacked on an invisible line at its lower edge.
    const edge = { type: "line", stack: "band", showSymbol: false, lineStyle: { opacity: 0 }, color: `${PALETTE[0]}55` };
    const range = (_, index) => band.points[index].slice(1).map(unit.scale).map(unit.format).join(" – ");
    const lows = band.points.map(([at, low]) => [at, unit.scale(low)]);
    const heights = band.points.map(([at, low, high]) => [at, unit.scale(high - low)]);
    drawn.push({ ...edge, data: lows, tooltip: { show: false } });
    drawn.push({ ...edge, data: heights, name: band.name, areaStyle: {}, tooltip: { valueFormatter: range } });
  }
  // ECharts would show two days around a single sample.
  const min = (extent) => Math.min(extent.min, extent.max - 60_000);
  return { ...options, xAxis: { ...axis, type: "time", min, max: "dataMax" }, yAxis: valueAxis, series: drawn };
}

function bars({ categories, series, horizontal, unit: unitName }, theme) {
  const unit = unitOf(unitName, series.flatMap((each) => each.values));
  const { axis, valueAxis, options } = cartesian(series.map((each) => each.name), unit, theme);
  const axisLabel = { ...axis.axisLabel, width: 140, overflow: "truncate" };
  const names = { ...axis, axisLabel, type: "category", data: categories, inverse: horizontal };
  const [xAxis, yAxis] = horizontal ? [valueAxis, names] : [names, valueAxis];
  const bar = ({ name, values }) => ({ name, type: "bar", stack: "all", barMaxWidth: 32, data: values.map(unit.scale) });
  return { ...options, xAxis, yAxis, series: series.map(bar) };
}

const KINDS = { lines, bars, map: async (...args) => (await import("./map.js")).map(...args) };

class DataChart extends HTMLElement {
  static observedAttributes = ["data-chart"];
  // A live update does not reach into a shadow root, so the canvas survives it.
  #surface = this.attachShadow({ mode: "open" }).appendChild(document.createElement("div"));
  #resizing = new ResizeObserver(() => this.draw());
  #chart;

  connectedCallback() {
    this.#surface.style.height = "100%";
    this.#resizing.observe(this);
  }

  disconnectedCallback() {
    this.#resizing.disconnect();
    this.#chart?.dispose();
    this.#chart = undefined;
  }

  attributeChangedCallback(_name, before, after) {
    if (this.#chart && before !== after) this.draw();
  }

  /** Whether the chart is drawn at the element's current size. */
  get isDrawn() {
    return !this.clientWidth || Math.abs(this.#chart?.getWidth() - this.clientWidth) <= 1;
  }

  async draw() {
    const echarts = await import("./vendor/echarts.esm.min.js");
    const [data, theme] = [JSON.parse(this.dataset.chart), THEMES[root.dataset.bsTheme]];
    const options = await KINDS[data.kind](data, theme, echarts, this);
    if (!this.isConnected || !this.clientWidth) return;
    this.#chart ??= echarts.init(this.#surface, null, { locale: root.lang === "en" ? "EN" : "ZH" });
    this.#chart.resize();
    const box = { backgroundColor: theme.surface, borderColor: theme.line, textStyle: { color: theme.text } };
    const tooltip = { ...options.tooltip, ...box, renderMode: "richText", confine: true };
    const textStyle = { fontFamily: getComputedStyle(this).fontFamily };
    const shared = { animation: false, useUTC: true, color: PALETTE, textStyle, tooltip };
    this.#chart.setOption({ ...options, ...shared }, { replaceMerge: ["series", "geo"] });
  }
}
customElements.define("data-chart", DataChart);

const redraw = () => document.querySelectorAll("data-chart").forEach((chart) => chart.draw());
new MutationObserver(redraw).observe(root, { attributeFilter: ["data-bs-theme"] });
