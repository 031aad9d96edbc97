// Renders the dashboard's charts into a mock DOM, and prints their captions, time labels, line counts and legends as JSON.
//
// Arguments: the dashboard's HTML file, and the length of the simulated history in seconds.
"use strict";
const html = require("fs").readFileSync(process.argv[2], "utf8");
const script = html.split("<script>")[1].split("</script>")[0].replace(/^(pollStatus\(|setInterval\(|addEventListener\().*$/gm, "");

class Element {
  constructor(tag) {
    Object.assign(this, { tag, children: [], attributes: {}, clientWidth: 1100 });
    this.style = { setProperty() {} };
  }
  append(...children) { this.children.push(...children); }
  replaceChildren(...children) { this.children = children; }
  setAttribute(name, value) { this.attributes[name] = value; }
  set textContent(text) { this.children = [text]; }
  get text() { return this.children.map(child => child.text ?? child).join(""); }
  all(tag) { return this.children.flatMap(child => child.all ? [...(child.tag === tag ? [child] : []), ...child.all(tag)] : []); }
}
const byId = new Map();
global.document = {
  getElementById: id => byId.get(id) ?? byId.set(id, new Element(id)).get(id),
  createElement: tag => new Element(tag),
  createElementNS: (_, tag) => new Element(tag),
};

const NOW = Date.UTC(2026, 0, 2, 12, 0, 5), SECONDS = Number(process.argv[3]);
const sample = at_ms => ({ at_ms, transactions_per_s: 50, commit_us: 1900, lag_ms: { 1: 0, 2: 300 } });
const samplesEvery = (ms, limit) => Array.from({ length: Math.min(limit, Math.floor(SECONDS * 1000 / ms)) }, (_, i) => sample(NOW - i * ms)).reverse();
const data = {
  history: { now_ms: NOW, samples: samplesEvery(60000, 1440), events: [{ at_ms: NOW - SECONDS * 1000, kind: "start", what: "" }] },
  live: { now_ms: NOW, every_ms: 2000, samples: samplesEvery(2000, 150) },
};
const renderCode = `
  [history, live] = [data.history, data.live];
  for (const id of [1, 2]) hosts.set(id, "");
  showCharts();
  return get("charts").children;`;
const charts = new Function("data", script + renderCode)(data);
const summary = charts.map(chart => ({
  now: chart.children[1].text,
  times: chart.all("text").map(text => text.text).filter(text => text.includes(":")),
  lines: chart.all("path").map(path => path.attributes.d.split("M").length - 1),
  legend: chart.children[3].children.map(entry => entry.text),
}));
console.log(JSON.stringify(summary));
