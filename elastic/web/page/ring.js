// The ring: its peers on a circle, each with the shares of its time.

import { renew, svg } from './chart.js';

export const phases = ['computing', 'reducing', 'applying', 'waiting'];
const name = id => id.replace(/-[^-]*$/, '');
let twice = new Set();
// short is the name of a peer, or all of its ID where two have the same name.
export const short = id => twice.has(name(id)) ? id : name(id);

// know takes all IDs on the page, to find the names that occur twice.
export function know(ids) {
  const once = new Set();
  twice = new Set();
  for (const id of new Set(ids)) (once.has(name(id)) ? twice : once).add(name(id));
}

const middle = 320;
const leastText = 10; // pixels
let radius = 222; // more where nodes are small
let smallest = 10; // text that can be read, in the units of the picture
let scale = 1;    // of what is between nodes: less where they are close to each other
const spot = (angle, r = radius) => [middle + r * Math.sin(angle), middle - r * Math.cos(angle)];

// drawRing shows nodes ({id, state, rank, shares, host}) and what stands in the middle.
export function drawRing(page, nodes, center, blocking, flows) {
  const n = nodes.length, root = svg(null, 'svg');
  smallest = leastText * 2 * middle / Math.min(page.clientWidth || 2 * middle, 2 * middle);
  const largest = 46 * Math.sqrt(smallest / leastText);
  radius = n > 8 ? 250 : 268 - largest;
  const size = Math.min(largest, 0.64 * Math.PI * radius / Math.max(n, 1));
  scale = Math.min(1, size / 32);
  const places = new Map(nodes.map((node, i) => [node.id, n === 1 ? 0 : 2 * Math.PI * i / n]));
  edges(root, nodes.filter(node => node.rank >= 0), places, size, flows);
  waits(root, nodes, places, size, blocking);
  for (const node of nodes) drawNode(root, node, places.get(node.id), size, blocking.includes(node.id), n);
  write(root, center);
  renew(page, [...root.childNodes]);
}

function edges(root, live, places, size, flows) {
  if (live.length < 2) return;
  live.forEach((node, i) => {
    const next = live[(i + 1) % live.length];
    const gap = (size + 7 * scale) / radius, tip = 11 * scale / radius;
    const from = places.get(node.id) + gap;
    let to = places.get(next.id) - gap;
    while (to < from) to += 2 * Math.PI;
    if (to - from < tip) return;
    const torn = node.state === 'silent' || next.state === 'silent' ? ' torn' : '';
    const [d, x2, y2, turn] = skips(places, node, next) ? inside(places, node, next, size) : along(from, to - tip);
    const how = torn || (flows ? ' flow' : '');
    svg(root, 'path', { class: 'edge' + how, d });
    svg(root, 'path', { class: 'tip' + how, d: 'M0 -6L13 0L0 6Z', transform: `translate(${x2} ${y2}) rotate(${turn}) scale(${scale})` });
  });
}

// along follows the circle.
function along(from, to) {
  const [x1, y1] = spot(from), [x2, y2] = spot(to);
  return [`M${x1} ${y1}A${radius} ${radius} 0 ${to - from > Math.PI ? 1 : 0} 1 ${x2} ${y2}`, x2, y2, to * 180 / Math.PI + 2];
}

// skips reports whether a peer that is gone stands between the two.
function skips(places, node, next) {
  const step = 2 * Math.PI / places.size;
  let gap = places.get(next.id) - places.get(node.id);
  if (gap <= 0) gap += 2 * Math.PI;
  return places.size > 2 && gap > 1.5 * step;
}

// inside curves inwards, around peers that are gone.
function inside(places, node, next, size) {
  const a = places.get(node.id);
  let b = places.get(next.id);
  if (b <= a) b += 2 * Math.PI;
  const under = radius - size - 32 * scale; // where the curve is halfway
  const bend = spot((a + b) / 2, Math.max(0, 2 * under - radius * Math.cos((b - a) / 2)));
  const toward = (from, gap) => {
    const dx = bend[0] - from[0], dy = bend[1] - from[1], long = Math.hypot(dx, dy) || 1;
    return [from[0] + dx / long * gap, from[1] + dy / long * gap];
  };
  const [x1, y1] = toward(spot(a), size + 7 * scale), [x2, y2] = toward(spot(b), size + 18 * scale);
  return [`M${x1} ${y1}Q${bend[0]} ${bend[1]} ${x2} ${y2}`, x2, y2, Math.atan2(y2 - bend[1], x2 - bend[0]) * 180 / Math.PI];
}

// waits draws lines from the peers that wait to those that block them.
function waits(root, nodes, places, size, blocking) {
  if (nodes.length > 32) return;
  for (const to of blocking) {
    const [x2, y2] = spot(places.get(to));
    for (const node of nodes) {
      if (node.rank < 0 || blocking.includes(node.id)) continue;
      const [x1, y1] = spot(places.get(node.id));
      svg(root, 'line', { class: 'wait', x1, y1, x2, y2 });
    }
  }
}

const words = { silent: 'no answer', lost: 'lost', left: 'has left', ended: 'done' };

function drawNode(root, node, angle, size, blocks, n) {
  const [x, y] = spot(angle);
  const g = svg(root, 'g', { class: `node ${node.state}`, transform: `translate(${x.toFixed(1)} ${y.toFixed(1)})`, 'data-id': node.id, 'data-state': node.state });
  svg(g, 'title', {}, title(node));
  if (blocks) svg(g, 'circle', { class: 'halo', r: size + 5 });
  svg(g, 'circle', { class: 'face', r: size });
  if (node.state === 'live') shares(g, node.shares, size);
  const text = short(node.id), under = node.rests ? 'reserve' : words[node.state] || `rank ${node.rank}`;
  const wide = (text, font) => 0.56 * font * text.length; // about
  const name = Math.max(leastText, Math.min(Math.max(smallest, size * 0.4), 2.3 * size / text.length)), sub = Math.max(smallest, size * 0.25);
  if (size > 13) {
    const both = wide(under, sub) < 1.5 * size && name + sub < 1.3 * size;
    svg(g, 'text', { class: 'name', y: both ? -size * 0.16 : 0, 'font-size': name }, text);
    if (both) svg(g, 'text', { class: 'sub', y: size * 0.34, 'font-size': sub }, under);
  }
  if (node.host && n <= 16) {
    const font = Math.max(12, smallest), beside = font > 14 && Math.abs(Math.sin(angle)) > 0.8; // there is room only below
    const at = beside ? { x: 0, y: size + font } : { x: Math.sin(angle) * (size + 18), y: -Math.cos(angle) * (size + 14) };
    svg(g, 'text', { class: 'outer', ...at, 'font-size': font }, node.host);
  }
}

function title(node) {
  const share = phases.filter(p => node.shares && node.shares[p] > 0.005).map(p => `${p} ${Math.round(100 * node.shares[p])} %`);
  return [node.id, words[node.state] || `rank ${node.rank}`, node.why, ...share].filter(s => s).join(', ');
}

// shares draws the parts of the time as a broken circle.
function shares(g, parts, size) {
  const width = Math.max(3, size * 0.16), r = size - width / 2 - 1, round = 2 * Math.PI * r;
  svg(g, 'circle', { class: 'share s-none', r, 'stroke-width': width });
  let at = 0;
  for (const [phase, part] of Object.entries(parts || {})) {
    if (part <= 0) continue;
    const known = phases.includes(phase) ? phase : 'other';
    svg(g, 'circle', {
      class: `share s-${known}`, r, 'stroke-width': width, transform: `rotate(${-90 + 360 * at})`,
      'stroke-dasharray': `${(part * round).toFixed(2)} ${round.toFixed(2)}`,
    });
    at += part;
  }
}

function write(root, center) {
  const lines = center.filter(l => l[1]), larger = Math.min(1.5, smallest / leastText);
  let y = middle - (lines.length - 1) * 15 * larger;
  for (const [cls, text] of lines) {
    const big = cls.includes('big');
    svg(root, 'text', { class: cls, x: middle, y, 'font-size': (big ? 34 : 15) * larger }, text);
    y += (big ? 34 : 27) * larger;
  }
}
