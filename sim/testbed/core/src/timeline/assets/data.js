// The data of the page, turned into things that can be drawn, found and described.

const seconds = (micros) => `${(micros / 1e6).toFixed(6)} s`;
const count = (number, what) => `${number.toLocaleString('en')} ${what}${number === 1 ? '' : 's'}`;

// The family of a kind decides its colour and its box among the filters.
function familyOf(data, kind) {
  if (kind === 'operation') return 'operations';
  return data.families.find((family) => family.kinds.includes(kind))?.name ?? 'nodes';
}

// Formats one field of a node's state.
const fieldText = (data, state, column) => data.columns[column].texts[state[column]] ?? String(state[column] ?? '–');

// Everything that can be selected, by time: messages, events, spans and operations, as things of one form.
function makeThings(data) {
  const { scene } = data;
  const word = (place) => scene.kinds[place];
  const text = (place) => scene.texts[place];
  const things = [];
  const copies = new Set();
  for (const flight of scene.flights) {
    if (word(flight.fate) === 'duplicated') copies.add(`${flight.from} ${flight.to} ${flight.sent} ${flight.text}`);
  }
  for (const flight of scene.flights) {
    const fate = word(flight.fate);
    if (fate === 'duplicated') continue;
    const twice = copies.has(`${flight.from} ${flight.to} ${flight.sent} ${flight.text}`);
    things.push({ form: 'message', begin: flight.sent, end: flight.ended, from: flight.from, to: flight.to, kind: word(flight.kind), fate, twice, text: text(flight.text), lanes: [flight.from, flight.to] });
  }
  scene.happenings.forEach((event, number) => {
    things.push({ form: 'event', begin: event.at, end: event.at, lane: event.lane, kind: word(event.kind), text: text(event.text), lanes: [event.lane], number });
  });
  for (const span of scene.spans) {
    const kind = word(span.kind);
    if (kind === 'operation') continue;
    const form = kind === 'write' ? 'write' : kind === 'down' ? 'down' : kind === 'phase' ? 'phase' : 'fault';
    things.push({ form, begin: span.begin, end: span.end ?? scene.end, kind, text: text(span.text), lanes: span.lanes });
  }
  placeOperations(data, things);
  for (const thing of things) {
    thing.family = thing.form === 'fault' || thing.form === 'down' ? 'faults' : familyOf(data, thing.kind);
    // The moment at which the cursor stops for it: that of its effect.
    thing.at = scene.replicas && ['message', 'write', 'operation'].includes(thing.form) ? thing.end : thing.begin;
  }
  things.sort((left, right) => left.begin - right.begin || left.end - right.end);
  return things;
}

// What clients asked, and what operators commanded; those that overlap lie in rows of their lane.
function placeOperations(data, things) {
  const { scene } = data;
  const commands = scene.spans.filter((span) => scene.kinds[span.kind] === 'operation').map((span) => ({ ...span, lane: span.lanes[0], text: scene.texts[span.text] }));
  const rows = new Map();
  for (const asked of [...data.operations, ...commands].sort((left, right) => left.begin - right.begin)) {
    const isOpen = asked.end === null || asked.end > scene.end;
    const end = isOpen ? scene.end : asked.end;
    const row = rowFor(rows, asked.lane, asked.begin, isOpen ? Infinity : end, Infinity);
    things.push({ form: 'operation', begin: asked.begin, end, isOpen, lane: asked.lane, row, kind: 'operation', text: asked.text, lanes: [asked.lane], isJudged: asked.is_judged ?? false, place: asked.place ?? null, role: asked.role ?? null, state: asked.state ?? null });
  }
}

// The state of a lane at a moment, by bisection; null before the first.
function stateAt(scene, lane, at) {
  const samples = scene.states[lane];
  if (!samples) return null;
  return samples[countWhile(samples, ([since]) => since <= at) - 1]?.[1] ?? null;
}

// The number of items at the start of a sorted list for which `holds` is true, by bisection.
function countWhile(list, holds) {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (holds(list[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}
