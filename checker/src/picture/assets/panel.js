// Words about operations: the tooltip, the panel, the list of the core. All text becomes text nodes.

const ROLES = {
  unplaceable: 'this result is impossible',
  conflict: 'conflicts with the other listed operations',
  before: 'produced the preceding state',
  concurrent: 'concurrent',
};

function element(name, className, ...children) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

// The process of an operation, and its file and line as far as they are known.
function origin(history, i) {
  const line = history.startLine[i] > 0 && `line ${history.startLine[i].toLocaleString('en')}`;
  return [`process ${history.processes[history.process[i]]}`, history.files[history.process[i]], line].filter(Boolean).join(', ');
}

function describe(history, i) {
  const role = history.role.get(i);
  const pairs = [['process', history.processes[history.process[i]]]];
  if (history.files.length) pairs.push(['file', history.files[history.process[i]]]);
  const returned = history.end[i] !== Infinity;
  if (history.startLine[i] > 0) pairs.push(['lines', `${history.startLine[i].toLocaleString('en')} – ${returned ? history.endLine[i].toLocaleString('en') : 'never returned'}`]);
  if (history.timed) {
    // As the reason tells it.
    const instant = (time) => `${(time / 1e6).toFixed(3)} ms`;
    const from = instant(history.startTime[i]);
    pairs.push(['time', returned ? `${from} – ${instant(history.endTime[i])} (took ${duration(history.endTime[i] - history.startTime[i])})` : `${from} – never returned`]);
  }
  if (history.rank[i] >= 0) {
    pairs.push(['state before', history.before[i]], ['state after', history.after[i]]);
    pairs.push(['position', `${(history.rank[i] + 1).toLocaleString('en')} in the linearization of ${history.keys[history.key[i]]}`]);
  } else if (role === 'unplaceable') {
    pairs.push(['state before', `${history.states.join(' or ')}, which is inconsistent with the result`]);
  } else if (!history.isolation) {
    pairs.push(['position', outside(history, i, returned)]);
  }
  const list = element('dl');
  pairs.forEach(([name, value]) => list.append(element('dt', '', name), element('dd', '', value)));
  const words = role ? [element('p', `flag ${role}`, ROLES[role] ?? role)] : [];
  return [element('p', 'code', history.text[i]), ...words, list];
}

// Why an operation has no point.
function outside(history, i, returned) {
  const cut = history.cuts[history.key[i]];
  if (cut >= 0 && history.end[i] >= cut) return 'not linearized: the order ends at the first impossible result';
  if (history.orders[history.key[i]].length === 0) return 'not linearized: the search reached a limit';
  return returned ? 'not linearized' : 'omitted: no result depends on this operation';
}

function describeNote(note) {
  return [element('p', 'code', note.text), element('small', '', `${note.lane}${note.line > 0 ? `, line ${note.line.toLocaleString('en')}` : ''}`)];
}

// A core is either a self-contained contradiction or a record of what the search tried.
function aboutCore(core) {
  if (core.length === 1) return 'Impossible result';
  const isTried = core.some(({ role }) => role === 'before' || role === 'concurrent');
  return isTried ? 'Impossible result and related operations' : 'Conflicting operations';
}

function counted(count, one, many) {
  return `${count.toLocaleString('en')} ${count === 1 ? one : many}`;
}

function fillPanel(history, select) {
  const noun = history.isolation ? 'transaction' : 'operation';
  const counts = [counted(history.operations, noun, `${noun}s`), counted(history.processes.length, 'process', 'processes'), counted(history.isolation?.keys ?? history.keys.length, 'key', 'keys')];
  if (history.unknown) counts.push(`${history.unknown.toLocaleString('en')} of unknown outcome`);
  if (history.failed) counts.push(`${history.failed.toLocaleString('en')} failed`);
  document.getElementById('counts').textContent = counts.join(' · ');
  if (history.isolation) fillFindings(history, select);
  if (history.isolation || !history.core.length) return;
  document.getElementById('guilty').hidden = false;
  document.getElementById('about').textContent = aboutCore(history.core);
  const list = document.getElementById('list');
  history.core.forEach(({ operation, role, text }) => {
    const button = element('button', role);
    button.type = 'button';
    if (operation < 0) {
      button.append(element('span', 'code', text));
      button.disabled = true;
    } else {
      button.append(element('span', 'code', history.text[operation]), element('small', '', `${origin(history, operation)} · ${ROLES[role] ?? role}`));
      button.addEventListener('click', () => select(operation, true));
    }
    list.append(element('li', '', button));
  });
  if (history.states.length) {
    const states = document.getElementById('states');
    states.append(element('small', '', history.states.length === 1 ? 'Preceding state: ' : 'Possible preceding states: '));
    history.states.forEach((state) => states.append(element('span', 'code', state)));
  }
  fillWhen(history, select);
}

// When the state was last what the answer says, which is what makes a stale read plain.
function fillWhen(history, select) {
  const guilty = [...history.role.keys()].find((i) => history.role.get(i) === 'unplaceable');
  if (guilty === undefined || history.changes[guilty]) return;
  const [, answer] = halves(history.text[guilty]);
  const order = history.orders[history.key[guilty]];
  const made = order.findLastIndex((i) => history.after[i] === answer && history.before[i] !== answer);
  if (made < 0) return;
  const left = order.find((i, rank) => rank > made && history.after[i] !== answer);
  const words = element('p', 'when', 'In the order that was found, the value was ', element('span', 'code', answer), ' from ', link(history, order[made], select));
  if (left !== undefined) words.append(' until ', link(history, left, select));
  document.getElementById('states').append(words);
}

function link(history, operation, select) {
  const [request] = halves(history.text[operation]);
  const button = element('button', 'link', element('span', 'code', request), ` (${origin(history, operation)})`);
  button.type = 'button';
  button.addEventListener('click', () => select(operation, true));
  return button;
}
