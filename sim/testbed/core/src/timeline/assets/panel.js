// The side panel: the plan's description, the evidence for the violation, and the current selection.

const OUTPUT_LISTED = 200;
const LAST_LISTED = 20;
const OUTAGE_MICROS = 10e6;
// A message is late if it takes this many times the median.
const LATE_FACTOR = 5;

function element(name, text, className) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (className) made.className = className;
  return made;
}

// Adds the roles and the families of messages to the legend.
function fillLegend(data) {
  const entry = (form, property, colour, text) => {
    const [item, sample] = [element('li'), element('i', undefined, form)];
    sample.style[property] = `var(--${colour})`;
    item.append(sample, text);
    return item;
  };
  const roles = Object.entries(data.role_colours).map(([value, colour]) => entry('box', 'background', colour, data.columns[data.role].texts[value]));
  const families = data.families.filter((family) => family.colour).map((family) => entry('line', 'color', family.colour, family.is_hidden ? `${family.name} (select under Kinds)` : family.name));
  const band = data.band.filter((column) => column !== data.role).map((column) => element('li', `A node's band shows its ${data.columns[column].name}.`));
  byId('legend').prepend(...roles, ...band, ...families);
}

function fillDiagnosis({ facts, generated_inputs: inputs }) {
  const isRepeated = (place) => facts[place - 1]?.[0] === facts[place][0];
  byId('facts').replaceChildren(...facts.flatMap(([label, text], place) => [...isRepeated(place) ? [] : [element('dt', label)], element('dd', text)]));
  byId('diagnosis').hidden = facts.length === 0;
  byId('inputs').replaceChildren(...inputs.map((input) => element('li', input)));
  byId('generated').hidden = inputs.length === 0;
}

function fillPanels(data, things, select) {
  fillLegend(data);
  fillDiagnosis(data);
  byId('story').replaceChildren(...data.story.map((sentence) => element('li', sentence)));
  byId('again').replaceChildren(...data.again.map((command) => element('li', command)));
  const link = (thing, text, className) => {
    const item = element('li');
    const button = element('button', text, className);
    button.type = 'button';
    button.addEventListener('click', () => select(thing, true));
    item.append(button);
    return item;
  };
  const events = new Map(things.filter((thing) => thing.form === 'event').map((thing) => [thing.number, thing]));
  const proof = data.evidence.map((number, place) => {
    const thing = events.get(number);
    return thing && link(thing, `${place + 1}. ${seconds(thing.begin)} ${data.scene.lanes[thing.lane]}: ${thing.text}`, thing.kind);
  });
  byId('evidence').replaceChildren(...proof.filter(Boolean));
  byId('proof').hidden = proof.length === 0;
  const lines = things.filter((thing) => thing.kind === 'output');
  const failure = things.find((thing) => thing.kind === 'violation') ?? things.find((thing) => thing.role === 'unplaceable') ?? things.findLast((thing) => thing.role);
  const unreadable = ['routine', 'binary', 'fragment', 'TLS'];
  const said = things.filter((thing) => data.labels_messages && thing.form === 'message' && thing.end <= failure?.end && !unreadable.includes(thing.kind));
  const route = (thing) => thing.lanes.map((lane) => data.scene.lanes[lane]).join(' → ');
  // A late message acts when it arrives. Its end names its connection.
  said.sort((left, right) => left.end - right.end);
  const usual = said.map((thing) => thing.end - thing.begin).sort((left, right) => left - right)[said.length >> 1];
  const delay = (thing) => (thing.end - thing.begin > LATE_FACTOR * usual ? ` (sent ${seconds(thing.begin)})` : '');
  const brief = (text) => (text.length > 130 ? `${text.slice(0, 100)} … ${text.slice(-24)}` : text);
  // The retries after an outage must not displace the messages that it has interrupted.
  const outage = things.findLast((thing) => thing.family === 'faults' && Math.min(thing.end, failure?.end) - thing.begin >= OUTAGE_MICROS);
  const interrupted = said.filter((thing) => thing.end <= outage?.begin).slice(-LAST_LISTED / 2);
  const listed = said.filter((thing, place) => place >= said.length - LAST_LISTED || interrupted.includes(thing));
  byId('messages').replaceChildren(...listed.reverse().map((thing) => link(thing, `${seconds(thing.end)}${delay(thing)} ${route(thing)}: ${brief(thing.text)}`)));
  byId('talk').hidden = said.length === 0;
  const used = things.filter((thing) => thing.kind === 'file' && thing.end <= failure?.end);
  byId('files').replaceChildren(...used.slice(-LAST_LISTED).map((thing) => link(thing, `${seconds(thing.begin)} ${route(thing)}: ${thing.text}`)));
  byId('disk').hidden = used.length === 0;
  const before = lines.findLastIndex((line) => line.begin <= (failure?.end ?? Infinity)) + 1;
  const first = Math.max(0, Math.min(before - OUTPUT_LISTED * 0.75, lines.length - OUTPUT_LISTED));
  const items = lines.slice(first, first + OUTPUT_LISTED).map((thing) => link(thing, `${seconds(thing.begin)} ${data.scene.lanes[thing.lane]}: ${thing.text}`, 'output'));
  const mark = failure ? link(failure, `${seconds(failure.end)}: the violation`, 'violation') : element('li');
  items.splice(before - first, 0, mark);
  byId('output').replaceChildren(...items);
  if (lines.length > OUTPUT_LISTED) byId('output').prepend(element('li', `The diagram has ${count(lines.length - OUTPUT_LISTED, 'more line')}.`, 'soft'));
  byId('printed').hidden = lines.length === 0;
  // The list has no size while its page is in a closed part of a report.
  const opener = new ResizeObserver(() => {
    if (!byId('output').clientHeight) return;
    byId('output').scrollTop = mark.offsetTop - byId('output').clientHeight * 0.8;
    opener.disconnect();
  });
  opener.observe(byId('output'));
  const roles = ['unplaceable', 'conflict', 'before', 'concurrent'];
  const conflict = things.filter((thing) => thing.role).sort((left, right) => roles.indexOf(left.role) - roles.indexOf(right.role) || left.begin - right.begin);
  byId('conflict').replaceChildren(...conflict.map((thing) => link(thing, `${thing.role}: ${seconds(thing.begin)} ${data.scene.lanes[thing.lane]}: ${thing.text}`, thing.role)));
  byId('order').hidden = conflict.length === 0;
  const placed = data.operations.filter((operation) => operation.place !== null).length;
  if (isAboutIsolation(data)) byId('order').firstChild.textContent = document.querySelector('h1').textContent === 'isolation' ? 'Transactions of the anomaly' : 'Operations of the anomaly';
  else byId('prefix').textContent = `The longest linearizable prefix holds ${placed} of ${count(data.operations.filter((operation) => operation.is_judged).length, 'operation')}.`;
  byId('counts').textContent = [count(data.isNode.filter(Boolean).length, 'node'), count(data.operations.length, 'operation'), count(data.scene.flights.length, 'message'), seconds(data.scene.end)].join(', ');
}

// Renders node states as a table, and highlights the values that changed.
function stateTable(data, columns) {
  const table = element('table');
  const head = element('tr');
  head.append(element('th', ''), ...columns.map(({ title }) => element('th', title)));
  table.append(head);
  data.columns.forEach(({ name }, number) => {
    const row = element('tr');
    row.append(element('th', name));
    for (const { lane, at, since } of columns) {
      const state = stateAt(data.scene, lane, at);
      const before = since === undefined ? null : stateAt(data.scene, lane, since);
      const value = state && fieldText(data, state, number);
      row.append(element('td', value ?? '–', state && before && state[number] !== before[number] ? 'changed' : undefined));
    }
    table.append(row);
  });
  return table;
}

function describe(data, thing) {
  const lane = (number) => data.scene.lanes[number];
  const isNode = (number) => data.isNode[number] && number in data.scene.states;
  const parts = [];
  if (thing.form === 'message') {
    parts.push(element('p', `${lane(thing.from)} → ${lane(thing.to)}: ${thing.text}`, 'said'));
    const end = { delivered: 'arrived', lost: 'was lost', cut: 'was dropped by a partition', broken: 'was lost with its connection', 'in flight': 'was still in flight at the end of the run,' }[thing.fate] ?? thing.fate;
    parts.push(element('p', `sent ${seconds(thing.begin)}, ${end} ${seconds(thing.end)}${thing.twice ? '; duplicated' : ''}`, 'soft'));
    const columns = [{ title: `${lane(thing.from)} when sent`, lane: thing.from, at: thing.begin }];
    if (thing.fate === 'delivered') {
      columns.push({ title: `${lane(thing.to)} before`, lane: thing.to, at: thing.end - 1 });
      columns.push({ title: `${lane(thing.to)} after`, lane: thing.to, at: thing.end, since: thing.end - 1 });
    } else columns.push({ title: `${lane(thing.to)} then`, lane: thing.to, at: thing.end });
    const nodes = columns.filter((column) => isNode(column.lane));
    if (nodes.length) parts.push(stateTable(data, nodes));
    return parts;
  }
  const where = thing.lanes.map(lane).join(', ');
  parts.push(element('p', `${where ? `${where}: ` : ''}${thing.text}`, 'said'));
  const until = thing.end > thing.begin ? ` to ${thing.isOpen ? 'the end, without a response' : seconds(thing.end)}` : '';
  parts.push(element('p', `${thing.kind}, ${seconds(thing.begin)}${until}`, 'soft'));
  if (thing.isJudged && isAboutIsolation(data)) parts.push(element('p', 'is part of the anomaly'));
  else if (thing.isJudged) {
    const place = thing.place === null ? 'not in the longest linearizable prefix' : `position ${thing.place + 1} in the linearization of its key`;
    const role = { unplaceable: 'no order of the operations on its key explains its result', conflict: 'conflicts with the operation that cannot be linearized' }[thing.role];
    parts.push(element('p', thing.role === 'unplaceable' ? role : role ? `${role}; ${place}` : place));
    if (thing.state !== null) parts.push(element('code', `state after it: ${thing.state}`));
  }
  // The state at the cursor says more, and the details of the violation need the room.
  if (thing.kind === 'violation' && data.scene.replicas) return parts;
  const columns = thing.lanes.filter(isNode).slice(0, 3).flatMap((number) => [
    { title: `${lane(number)} before`, lane: number, at: thing.begin - 1 },
    { title: `${lane(number)} after`, lane: number, at: thing.begin, since: thing.begin - 1 },
  ]);
  if (columns.length) parts.push(stateTable(data, columns));
  return parts;
}

// A violation of linearizability has one operation that cannot be placed. The transactions of an anomaly only conflict.
function isAboutIsolation(data) {
  const has = (role) => data.operations.some((operation) => operation.role === role);
  return has('conflict') && !has('unplaceable');
}
