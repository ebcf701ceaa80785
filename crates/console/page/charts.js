// Line charts over time, with elections marked.

import { elections, rateAt, recordedMs } from "./api.js";
import { clock, h, number } from "./ui.js";

/**
 * @typedef {import("./api.js").Cluster} Cluster
 * @typedef {{label: string, at: (ageMs: number) => number | null}} Line
 */

const STEP_MS = 10_000;
const HEIGHT = 182;
const COLORS = 5;

const color = (/** @type {string} */ name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);

export class Chart {
  /** @type {uPlot | undefined} */
  #plot;
  /** What the plot was built for. */
  #shape = "";
  /** @type {number[]} */
  #elections = [];
  #format;
  #resizes;

  /**
   * @param {string} title
   * @param {(value: number) => string} format
   */
  constructor(title, format) {
    this.#format = format;
    this.element = h("div", { className: "chart", role: "img", ariaLabel: `${title} over time` });
    this.#resizes = new ResizeObserver(([entry]) => entry && this.#plot?.setSize({ width: entry.contentRect.width, height: HEIGHT }));
    this.#resizes.observe(this.element);
  }

  /**
   * @param {Cluster} cluster
   * @param {number} rangeMs
   * @param {Line[]} lines
   */
  show(cluster, rangeMs, lines) {
    const steps = Math.ceil(recordedMs(cluster, rangeMs) / STEP_MS);
    const ages = Array.from({ length: steps + 1 }, (_, n) => (steps - n) * STEP_MS);
    /** @type {uPlot.AlignedData} */
    const data = [ages.map((age) => (cluster.time - age) / 1000), ...lines.map((line) => ages.map(line.at))];
    this.#elections = elections(cluster).filter((election) => election.previousLeader).map((election) => (cluster.time - election.ageMs) / 1000);
    const shape = JSON.stringify([color("card"), lines.map((line) => line.label)]);
    if (shape === this.#shape) {
      this.#plot?.setData(data);
      return;
    }
    this.#plot?.destroy();
    this.#shape = shape;
    this.#plot = new uPlot(this.#options(lines), data, this.element);
  }

  /**
   * @param {Line[]} lines
   * @returns {uPlot.Options}
   */
  #options(lines) {
    const axis = { stroke: color("muted"), font: "11px Inter, system-ui, sans-serif", ticks: { show: false } };
    // Without a cursor, the legend shows the latest values.
    /** @type {(format: (value: number) => string) => uPlot.Series.Value} */
    const legend = (format) => (plot, _, series, index) => {
      const value = plot.data[series]?.at(index ?? -1);
      return typeof value === "number" ? format(value) : "–";
    };
    return {
      width: Math.max(this.element.clientWidth - 20, 200),
      height: HEIGHT,
      padding: [14, 24, 0, 0],
      cursor: { y: false, drag: { x: false }, sync: { key: "time" } },
      scales: { y: { range: (_, __, max) => [0, max * 1.1 || 1] } },
      axes: [
        { ...axis, size: 26, space: 90, grid: { show: false }, values: (_, ticks) => ticks.map((tick) => clock(tick * 1000)) },
        { ...axis, size: 62, space: 34, grid: { stroke: color("line"), width: 1 }, values: (_, ticks) => ticks.map(this.#format) },
      ],
      series: [
        { label: "Time", value: legend((seconds) => clock(seconds * 1000)) },
        ...lines.map((line, n) => {
          const stroke = color(`series-${n % COLORS}`);
          return { label: line.label, stroke, width: 1.75, points: { show: false }, value: legend(this.#format) };
        }),
      ],
      legend: { markers: { width: 0, fill: (_, n) => color(`series-${(n - 1) % COLORS}`) } },
      hooks: { draw: [(plot) => this.#markElections(plot)] },
    };
  }

  /** @param {uPlot} plot */
  #markElections(plot) {
    const { ctx, bbox } = plot;
    ctx.save();
    ctx.strokeStyle = ctx.fillStyle = color("critical");
    ctx.lineWidth = uPlot.pxRatio;
    ctx.font = `${10 * uPlot.pxRatio}px Inter, system-ui, sans-serif`;
    ctx.textAlign = "center";
    ctx.textBaseline = "bottom";
    ctx.setLineDash([4, 3]);
    let labelled = Infinity;
    for (const x of this.#elections.map((time) => Math.round(plot.valToPos(time, "x", true))).filter((at) => at >= bbox.left)) {
      ctx.beginPath();
      ctx.moveTo(x, bbox.top);
      ctx.lineTo(x, bbox.top + bbox.height);
      ctx.stroke();
      if (labelled - x > 48 * uPlot.pxRatio) ctx.fillText("election", (labelled = x), bbox.top - 1);
    }
    ctx.restore();
  }

  close() {
    this.#resizes.disconnect();
    this.#plot?.destroy();
  }
}

export class Throughput extends Chart {
  constructor() {
    super("Requests per second", number);
  }

  /**
   * @param {Cluster} cluster
   * @param {number} rangeMs
   */
  update(cluster, rangeMs) {
    this.show(cluster, rangeMs, [
      { label: "Reads", at: (age) => rateAt(cluster, age, (interval) => interval.reads) },
      { label: "Writes", at: (age) => rateAt(cluster, age, (interval) => interval.writes) },
    ]);
  }
}
