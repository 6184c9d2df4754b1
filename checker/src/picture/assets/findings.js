// The anomalies of a history of transactions: a diagram of each cycle, next to the sentences that prove it.

const NODE_RADIUS = 17;

function shape(name, attributes, ...children) {
  const made = document.createElementNS(byId('svg').content.firstChild.namespaceURI, name);
  Object.entries(attributes).forEach(([attribute, value]) => made.setAttribute(attribute, value));
  made.append(...children);
  return made;
}

// Places the transactions clockwise on a circle. A cycle that is listed only in part keeps a gap.
function cycleDiagram(cycle) {
  const names = [...new Set(cycle.flatMap(({ from, to }) => [from, to]))];
  const radius = Math.max(62, names.length * 13);
  const angle = (place) => Math.PI + (2 * Math.PI * place) / names.length;
  const point = (turn, distance = radius) => [distance * Math.cos(turn), distance * Math.sin(turn)];
  const [width, height] = [2 * radius + 220, 2 * radius + 60];
  const label = `A cycle of dependencies through ${names.join(', ')}`;
  const diagram = shape('svg', { class: 'cycle', width, height, viewBox: `${-width / 2} ${-height / 2} ${width} ${height}`, role: 'img', 'aria-label': label });
  const gap = (NODE_RADIUS + 4) / radius;
  cycle.forEach(({ dependency, key, text }, place) => {
    const tip = angle(place + 1) - gap;
    const neck = tip - 10 / radius;
    const d = `M ${point(angle(place) + gap)} A ${radius} ${radius} 0 0 1 ${point(neck)}`;
    const points = [point(tip), point(neck, radius - 5), point(neck, radius + 5)].join(' ');
    const [x, y] = point(angle(place + 0.5), radius + 14);
    const side = Math.abs(x) < radius / 3 ? 'middle' : x > 0 ? 'start' : 'end';
    const words = key === null ? dependency : `${dependency} ${key.length > 10 ? `${key.slice(0, 9)}…` : key}`;
    diagram.append(shape('g', { class: dependency }, shape('title', {}, text), shape('path', { d }), shape('polygon', { points }), shape('text', { x, y, 'text-anchor': side }, words)));
  });
  names.forEach((name, place) => {
    const [x, y] = point(angle(place));
    diagram.append(shape('circle', { cx: x, cy: y, r: NODE_RADIUS }), shape('text', { class: 'name', x, y, 'text-anchor': 'middle' }, name));
  });
  return diagram;
}

function fillFindings(history, select) {
  say('kind', 'transactions');
  ROLES.conflict = 'part of the first anomaly';
  const firstCycle = history.isolation.findings.findIndex(({ cycle }) => cycle.length);
  history.isolation.findings.forEach(({ title, members, cycle, constraints, conclusion }, number) => {
    const words = element('div');
    members.forEach(({ text, operation }) => {
      const button = element('button', 'link', element('span', 'code', text));
      button.type = 'button';
      button.disabled = !(operation >= 0);
      button.addEventListener('click', () => select(operation, true));
      words.append(element('div', '', button));
    });
    const steps = cycle.map(({ from, to, dependency, text }) => element('li', '', element('b', '', `${from} precedes ${to} (${dependency}): `), text));
    words.append(element('ol', '', ...steps, ...constraints.map((text) => element('li', '', text))), element('p', 'flag', conclusion));
    const details = element('details', '', element('summary', '', title), element('div', 'finding', ...(cycle.length ? [cycleDiagram(cycle)] : []), words));
    details.open = number === 0 || number === firstCycle;
    byId('findings').append(details);
    byId('findings').hidden = false;
  });
}
