// The page: it receives a snapshot of the run from /live about once a second (see snapshot.go), and draws it.

import { Chart, html, renew, svg, number } from './chart.js';
import { drawRing, know, phases, short } from './ring.js';

const $ = id => document.getElementById(id);
const windowTime = 3000;  // ms over which shares of time are taken
const silence = 6000;     // ms after which a server that says nothing is asked anew
const maxPoints = 600, maxEvents = 300;

const run = { events: [], points: [], past: new Map(), shot: null };

// --- the stream

let source = null, heard = 0, retry = 0;

function connect() {
  clearTimeout(retry);
  if (source) source.close();
  heard = performance.now();
  let first = true;
  source = new EventSource('/live');
  source.onmessage = e => {
    heard = performance.now();
    if (first) { run.events = []; run.points = []; first = false; }
    const shot = JSON.parse(e.data);
    link(shot.ended ? '' : 'on', shot.ended ? 'ended' : 'live');
    take(shot);
  };
  source.onerror = () => {
    lost();
    source.close();
    clearTimeout(retry);
    retry = setTimeout(connect, 500);
  };
}

setInterval(() => {
  if (!document.hidden && performance.now() - heard > silence) {
    lost();
    connect();
  }
}, 1000);

// A hidden page closes its stream, so that the peers are not polled for it.
document.addEventListener('visibilitychange', () => {
  if (!document.hidden) return connect();
  clearTimeout(retry);
  if (source) source.close();
});

const lost = () => run.shot && run.shot.ended ? link('', 'ended') : link('off', 'connection lost, trying again');

function link(state, text) {
  $('link').className = `pill ${state}`;
  if ($('link').textContent !== text) $('link').textContent = text;
}

function take(shot) {
  const before = run.shot, fresh = shot.events || [];
  run.shot = shot;
  run.points = run.points.concat(shot.points || []).slice(-maxPoints);
  run.events = run.events.concat(fresh).slice(-maxEvents);
  know(run.events.flatMap(e => [...e.joined || [], ...e.lost || [], ...e.left || []]).concat(shot.nodes.map(n => n.id)));
  remember(shot);
  const state = s => JSON.stringify([s.why, s.ended, s.blocking, s.nodes.map(n => [n.id, n.state])]);
  plan(!before || fresh.length > 0 || state(before) !== state(shot));
}

// --- drawing

// Drawing may take processor time from workers on the same host. Events and changes of state are drawn at once; new
// numbers wait until the last drawing is no more than this part of the time, but not for longer than longest.
const part = 0.01, longest = 4000; // ms
let due = 0, planned = 0;

function plan(now) {
  if (planned && !now) return;
  clearTimeout(planned);
  planned = setTimeout(draw, now ? 0 : Math.max(0, due - performance.now()));
}

function draw() {
  planned = 0;
  const shot = run.shot, began = performance.now();
  drawFacts(shot);
  drawAlarm(shot);
  drawMap(shot);
  drawCharts(shot);
  drawPeers(shot);
  drawEvents();
  const built = performance.now() - began;
  requestAnimationFrame(() => { // the browser paints between this and the next message
    const paints = performance.now(), { port1, port2 } = new MessageChannel();
    port1.onmessage = () => {
      port1.close();
      due = performance.now() + Math.min(longest, (built + performance.now() - paints) / part);
    };
    port2.postMessage(0);
  });
}

// --- shares of time, and rates, over the last seconds

function remember(shot) {
  for (const node of shot.nodes) {
    if (!node.status) continue;
    const old = run.past.get(node.id) || [];
    if (old.length === 0 || old.at(-1).uptime < node.status.uptime) {
      old.push({ time: shot.time, uptime: node.status.uptime, epoch: node.status.epoch, spent: node.status.spent, sent: node.status.sent });
    }
    while (old.length > 2 && old.at(-1).time - old[0].time > windowTime) old.shift();
    run.past.set(node.id, old);
  }
  for (const id of run.past.keys()) {
    if (!shot.nodes.some(n => n.id === id)) run.past.delete(id);
  }
}

const reserve = 'in reserve'; // what a peer does that leaves its processor to others

function shares(node) {
  if (!node.status) return {};
  const old = run.past.get(node.id), from = old.length > 1 ? old[0].spent : {};
  const parts = {};
  let all = 0;
  const names = phases.concat(Object.keys(node.status.spent).filter(p => !phases.includes(p) && p !== reserve).sort());
  const of = (spent, p) => (spent[p] || 0) + (p === 'waiting' && spent[reserve] || 0);
  for (const p of names) {
    parts[p] = Math.max(0, of(node.status.spent, p) - of(from, p));
    all += parts[p];
  }
  for (const p of names) parts[p] = all > 0 ? parts[p] / all : 0;
  return parts;
}

function sending(node) {
  const old = run.past.get(node.id) || [];
  if (old.length < 2) return null;
  const b = old.at(-1), a = old.find(o => o.epoch === b.epoch); // each view counts anew
  return b.uptime > a.uptime ? (b.sent - a.sent) / (b.uptime - a.uptime) : null;
}

// --- the parts of the page

const duration = s => s < 1 ? `${Math.round(1000 * s)} ms` : s < 120 ? `${s.toFixed(1)} s` : s < 7200 ? `${Math.round(s / 60)} min` : `${(s / 3600).toFixed(1)} h`;
const plural = (n, word) => `${n} ${word}${n === 1 ? '' : 's'}`;
const bytes = b => b >= 1e9 ? `${(b / 1e9).toFixed(1)} GB` : b >= 1e6 ? `${(b / 1e6).toFixed(1)} MB` : `${Math.round(b / 1e3)} kB`;
const withStatus = shot => shot.nodes.find(n => n.status && n.state === 'live') || shot.nodes.find(n => n.status);

const stepsOf = shot => Math.max(0, ...shot.nodes.map(n => n.status ? n.status.steps : 0));

// The names of the transports in use. They say more than the setting, which may be "auto".
const transports = { shm: 'shared memory', tcp: 'TCP', rtc: 'WebRTC', member: 'through other peers' };

function transport(shot, node) {
  const used = new Set(shot.nodes.flatMap(n => (n.status && n.status.routes || []).map(r => transports[r.by] || r.by)));
  return used.size > 0 ? [...used].sort().join(', ') : node.status.transport;
}

function drawFacts(shot) {
  const node = withStatus(shot);
  const facts = node ? [
    ['peers', String(shot.nodes.filter(n => n.rank >= 0).length)], ['steps', stepsOf(shot).toLocaleString('en')],
    ['running', duration(Math.max(...shot.nodes.map(n => n.status ? n.status.uptime : 0)))], ['view', String(shot.epoch)],
    ['transport', transport(shot, node)], ['codec', node.status.codec],
  ] : [];
  renew($('facts'), facts.map(([name, value]) => {
    const d = html(null, 'div');
    html(d, 'dt', '', name);
    html(d, 'dd', '', value);
    return d;
  }));
}

const lossHint = 'For a chart of the loss, call gorgonia.Read(cost, &value) before creating the machine, and ring.Solver(s, bridge.Average("loss", &value)). '
  + 'Without a Ring, call Group.Observe.';

// lacksLoss reports whether the program cuts its own batches, and reports no value. Scripts for torchrun count batches
// too, but have no shares.
function lacksLoss(shot) {
  const isOwnLoop = shot.nodes.some(n => n.status?.unit === 'batches' && n.status.shares);
  return isOwnLoop && run.points.length > 0 && run.points.every(p => Object.keys(p.observed || {}).length === 0);
}

// drawNotes says in sentences what the numbers of the table do not: ringrun status has the same.
function drawNotes(shot) {
  const notes = [], gain = Math.max(0, ...shot.nodes.map(n => n.status && n.status.gain || 0));
  if (gain >= 1.05) notes.push(`Who is faster gets more samples: with even shares the slowest peer would compute ${gain.toFixed(1)} times as long.`);
  for (const n of shot.nodes) {
    if (n.status && n.status.missed) notes.push(`${short(n.id)} was sometimes late: ${plural(n.status.missed, 'step')} completed without it.`);
  }
  if (lacksLoss(shot)) notes.push(lossHint);
  renew($('notes'), notes.map(text => html(null, 'li', '', text)));
}

function drawAlarm(shot) {
  const silent = shot.nodes.filter(n => n.state === 'silent').map(n => `${short(n.id)}: ${n.why}`);
  let text = '';
  if (shot.why) text = `No peer answers. ${shot.why}`;
  else if (shot.ended) text = silent.length > 0 ? 'No peer answers any more: the run has ended, or cannot be reached.' : 'The run has ended.';
  else if (silent.length > 0) text = `No answer from ${silent.join('; ')}`;
  else {
    const full = shot.nodes.filter(n => n.state === 'live' && n.status && n.status.unkept);
    text = full.map(n => `${bytes(n.status.unkept.bytes)} that ${short(n.id)} printed are missing in ${n.status.unkept.file}: ${n.status.unkept.error}`).join('; ');
  }
  $('alarm').hidden = text === '';
  $('alarm').className = shot.ended && silent.length === 0 ? 'calm' : '';
  if ($('alarm').textContent !== text) $('alarm').textContent = text; // else it would be read out again
}

function drawMap(shot) {
  const hosts = new Set(shot.nodes.filter(n => n.status).map(n => n.status.host));
  const nodes = shot.nodes.map(n => ({
    id: n.id, state: n.state, rank: n.rank, why: n.why, shares: shares(n), rests: n.state === 'live' && n.status.phase === reserve,
    host: n.status && hosts.size > 1 ? n.status.host : '',
  }));
  const last = run.points.at(-1), live = shot.nodes.filter(n => n.rank >= 0).length;
  run.unit = shot.nodes.find(n => n.status?.unit)?.status.unit || run.unit || 'samples';
  const rate = last ? (last.samples > 0 ? [number(last.samples), `${run.unit}/s`] : [number(last.steps), 'steps/s']) : ['', ''];
  const steps = stepsOf(shot);
  const center = shot.ended ? [['big', 'ended'], ['mid', `after ${steps.toLocaleString('en')} step${steps === 1 ? '' : 's'}`], ['mid', `view ${shot.epoch}`]]
    : shot.nodes.length === 0 ? [['mid', shot.why ? 'no peer answers' : 'looking for peers']]
    : [['big', rate[0]], ['mid', rate[1]], ['mid', `view ${shot.epoch} · ${plural(live, 'peer')}`],
      ['mid warn', shot.blocking.length ? 'all peers wait for ' + shot.blocking.map(short).slice(0, 3).join(', ') : '']];
  drawRing($('ring'), nodes, center, shot.blocking, last && last.steps > 0 && !shot.ended && shot.blocking.length === 0);
}

function drawLegend() {
  for (const [cls, text] of [['computing', 'computes'], ['reducing', 'reduces'], ['applying', 'applies'], ['waiting', 'waits'], ['lost', 'does not answer, or lost']]) {
    const li = html($('legend'), 'li');
    html(li, 'span', `dot bg-${cls}`);
    li.append(text);
  }
}

const charts = new Map();

function chart(name, zero) {
  if (!charts.has(name)) charts.set(name, new Chart($('charts'), name, charts.size % 4, zero));
  return charts.get(name);
}

// The charts of what peers count. A new one is a row here: its name and unit, what is drawn of a point (Point in
// elastic/event), and when, if not always. What the program observes follows them by itself.
const samples = points => points.some(p => p.samples > 0);
const counted = [
  { name: 'Throughput', unit: 'samples/s', of: p => p.samples, when: points => samples(points) && run.unit !== 'batches' },
  { name: 'Throughput', unit: 'batches/s', of: p => p.samples, when: points => samples(points) && run.unit === 'batches' },
  { name: 'Throughput', unit: 'steps/s', of: p => p.steps, when: points => !samples(points) },
  { name: 'Step time', unit: 'ms', of: p => p.steps > 0 ? 1000 / p.steps : null },
];

function drawCharts(shot) {
  const changes = run.events.filter(e => e.kind === 'view' && e.was).map(e => [e.time, (e.lost || []).length > 0]);
  const now = shot.ended && run.points.length > 0 ? run.points.at(-1).time : shot.time; // of the last numbers
  const drawn = new Set();
  const draw = (name, unit, zero, of) => drawn.add(name) && chart(name, zero).set(run.points.map(p => [p.time, of(p)]), unit, changes, now);
  for (const c of counted) if (!c.when || c.when(run.points)) draw(c.name, c.unit, true, c.of);
  const names = new Set(run.points.flatMap(p => Object.keys(p.observed || {})));
  for (const name of [...names].sort()) {
    const title = drawn.has(name) ? `${name} (observed)` : name; // it hides no chart of ours
    draw(title, '', false, p => p.observed && name in p.observed ? p.observed[name] : null);
  }
  for (const [name, old] of charts) { // of a run that was at this address before
    if (drawn.has(name)) continue;
    old.box.remove();
    charts.delete(name);
  }
}

function drawPeers(shot) {
  drawNotes(shot);
  renewRows(document.querySelector('#peers tbody'), shot.nodes.map(node => {
    const st = node.status, tr = html(null, 'tr', node.state);
    html(tr, 'td', 'num', node.rank >= 0 ? String(node.rank) : '');
    const id = html(tr, 'td', 'id', short(node.id));
    if (node.id.includes('-')) html(id, 'span', '', node.id.slice(short(node.id).length));
    html(tr, 'td', '', st ? st.host : '');
    html(tr, 'td', 'addr', node.addr || '');
    html(tr, 'td', 'num', st ? (node.state === 'ended' ? stepsOf(shot) : st.steps).toLocaleString('en') : '');
    html(tr, 'td', 'num', !node.share ? '' : node.share === '0' ? 'reserve' : `${node.share} %`);
    const bar = svg(html(tr, 'td', 'shares'), 'svg', { class: 'bar', viewBox: '0 0 100 12', preserveAspectRatio: 'none' });
    svg(bar, 'rect', { class: 'empty', width: 100, height: 12 });
    let at = 0;
    for (const [phase, part] of Object.entries(node.state === 'live' ? shares(node) : {})) {
      const known = phases.includes(phase) ? phase : 'other';
      const r = svg(bar, 'rect', { class: `p-${known}`, x: 100 * at, width: 100 * part, height: 12 });
      svg(r, 'title', {}, `${phase} ${Math.round(100 * part)} %`);
      at += part;
    }
    now(html(tr, 'td', 'now'), node, shot);
    const rate = node.state === 'live' ? sending(node) : null;
    html(tr, 'td', 'num', rate === null ? '' : `${bytes(rate)}/s`);
    html(tr, 'td', 'num', st ? bytes(st.pss || st.memory) : '');
    return tr;
  }));
}

// renewRows is renew for a table, cell by cell.
function renewRows(body, rows) {
  while (body.rows.length > rows.length) body.deleteRow(-1);
  rows.forEach((row, i) => {
    const old = body.rows[i];
    if (!old) return body.append(row);
    if (old.className !== row.className) old.className = row.className;
    renew(old, [...row.cells]);
  });
}

// How long a peer has been in its phase is shown from this time on.
const worthTelling = 1; // s

function now(td, node, shot) {
  const words = { new: 'has not answered yet', silent: node.why || 'does not answer', lost: 'lost', left: 'has left', ended: 'has ended' };
  if (node.state !== 'live') {
    td.textContent = words[node.state];
    return;
  }
  const st = node.status, span = html(td, 'span', 'phase');
  html(span, 'span', `dot bg-${phases.includes(st.phase) ? st.phase : st.phase === reserve ? 'waiting' : 'other'}`);
  span.append(st.in_phase >= worthTelling ? `${st.phase} for ${duration(st.in_phase)}` : st.phase);
  const slow = shot.nodes.flatMap(n => (n.status && n.state === 'live' && n.status.slow) || []).find(s => s.id === node.id);
  if (slow) html(td, 'span', 'slow', `${slow.factor.toFixed(1)} × as long: ${slow.cause}`);
  else if (shot.blocking.includes(node.id) && st.why) html(td, 'span', 'slow', st.why);
  td.title = td.textContent;
}

const listed = 8; // names in one line
const names = ids => ids.slice(0, listed).map(short).join(', ') + (ids.length > listed ? ` and ${ids.length - listed} more` : '');

// describe returns the sentence for an event, and its CSS class.
function describe(e) {
  const step = e.step || 0, text = e.text || 'reason unknown'; // what is 0 or empty is not sent
  switch (e.kind) {
    case 'view': {
      const parts = [];
      if (e.lost) parts.push(`${names(e.lost)} ${e.lost.length === 1 ? 'was' : 'were'} lost`);
      if (e.left) parts.push(`${names(e.left)} ${e.left.length === 1 ? 'has' : 'have'} left`);
      if (e.joined) parts.push(`${names(e.joined)} joined`);
      const line = `view ${e.epoch}: ${plural(e.peers.length, 'peer')}` + (parts.length ? ` (${parts.join('; ')})` : '');
      return [line, e.lost ? 'bad' : e.joined || !e.was ? 'good' : ''];
    }
    case 'broken': return [`the ring of view ${e.epoch} broke: ${text.replace(/ring: broken: |epoch \d+: |lane \d+: |shm: /g, '').replace(/(link to \S+ )\1/, '$1')}`, 'bad'];
    case 'retry': return [`step ${step} is reduced again`, 'warn'];
    case 'silent': return [`${names(e.peers)} was given up: ${text}`, 'bad'];
    case 'few': return [`view ${e.epoch} has ${plural(e.peers.length, 'peer')}: ${text}`, 'bad'];
    case 'slow': case 'behind': return [text, 'warn'];
    case 'recovered': return [`${names(e.peers)} is no longer slow`, 'good'];
    case 'stalled': return [`step ${step} waits for ${text}`, 'warn'];
    case 'checkpoint': return [`checkpoint after step ${step}: ${text}`, ''];
    case 'restored': return [`restored after step ${step} from ${text}`, 'good'];
    case 'diverged': return [text, 'bad'];
    case 'drained': return [`${short(e.peer)} has left after step ${step}`, ''];
  }
  return [`${e.kind} ${e.text || ''}`, ''];
}

let newest = null; // of the events that are drawn

function drawEvents() {
  if (run.events.length === 0 || run.events.at(-1) === newest) return;
  newest = run.events.at(-1);
  const all = [...run.events].sort((a, b) => b.time - a.time || b.number - a.number);
  renew($('events'), all.map(e => {
    const [text, how] = describe(e);
    const li = html(null, 'li', how);
    const t = html(li, 'time', '', new Date(e.time).toLocaleTimeString('en-GB'));
    t.dateTime = new Date(e.time).toISOString();
    html(li, 'i');
    html(li, 'span', 'what', text);
    if (e.kind !== 'view') html(li, 'span', 'by', short(e.peer));
    return li;
  }));
}

// --- light and dark

const themes = ['system', 'light', 'dark'];

function theme(to) {
  document.documentElement.dataset.theme = to;
  $('theme').textContent = `colours: ${to}`;
}

$('theme').addEventListener('click', () => {
  const to = themes[(themes.indexOf(document.documentElement.dataset.theme) + 1) % themes.length];
  theme(to);
  localStorage.setItem('theme', to);
});

theme(themes.includes(localStorage.getItem('theme')) ? localStorage.getItem('theme') : 'system');
drawLegend();
if (!document.hidden) connect();
