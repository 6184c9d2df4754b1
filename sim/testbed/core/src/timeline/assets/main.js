// Puts it together: the view, the mouse, the keyboard, and the address, which may say what is shown.

const SPAN_MIN = 200;
const FIRST_SPAN = 2.5e6;
const NEAR_MIN = 0.1e6;
const BUSY_MIN = 0.02e6;
// The first view is narrower where more messages than this are sent.
const FIRST_MESSAGES = 150;

async function start() {
  const data = await inflate(JSON.parse(byId('data').textContent));
  const { scene } = data;
  scene.states = data.states ?? scene.states;
  scene.end = Math.max(scene.end, 1);
  const things = makeThings(data);
  const canvas = byId('canvas');
  const painter = makePainter(data, canvas);
  const view = { left: 0, right: scene.end, top: 0 };
  const redraw = once(paint);
  let piece = -1;
  // The things that `step` visits, in order; `null` after a change of the filter.
  let stops = null;
  const filter = makeFilter(data, layout, show);
  const cursor = makeCursor(data, step, cursorMoved);

  function layout() {
    stops = null;
    painter.layout(filter, things);
    // The state takes the room that the lanes leave.
    if (cursor) canvas.style.height = `${painter.height + 10}px`;
    redraw();
  }

  function paint() {
    view.top = Math.min(Math.max(view.top, 0), Math.max(0, painter.height + 10 - canvas.clientHeight));
    painter.draw(view, data.evidence, cursor?.at);
    if (data.trials.length) drawPlot(data.trials, painter);
    byId('matches').textContent = filter.words.length ? `${painter.passed.toLocaleString('en')} found` : '';
    say('visible', painter.visible);
    say('view', `${Math.round(view.left)} ${Math.round(view.right)}`);
    say('lanes', painter.lanes.length);
    say('bands', painter.bands);
    say('ink', painter.colour('ink'));
    say('proofs', byId('evidence').children.length);
    say('conflicts', byId('conflict').children.length);
    say('ready', 'yes');
  }

  // Never more than everything with a margin, never less than can be told apart.
  function show(left, right) {
    const margin = scene.end * 0.02;
    const whole = scene.end + 2 * margin;
    const span = Math.min(Math.max(right - left, Math.min(SPAN_MIN, whole)), whole);
    view.left = Math.min(Math.max((left + right) / 2 - span / 2, -margin), scene.end + margin - span);
    view.right = view.left + span;
    redraw();
  }

  function zoom(factor, around = (view.left + view.right) / 2) {
    show(around - (around - view.left) * factor, around + (view.right - around) * factor);
  }

  function move(by) {
    const span = view.right - view.left;
    show(view.left + by * span, view.right + by * span);
  }

  function select(thing, isMoved) {
    painter.selected = thing;
    const details = byId('selected');
    details.replaceChildren(...describe(data, thing));
    cursor?.set(thing.at);
    if (isMoved) reveal(thing);
    say('selected', thing.form);
    say('chosen', `${scene.lanes[thing.lanes[0]]} ${thing.begin}`);
    // Pixels of the details that nobody sees without scrolling.
    const panel = details.parentElement.getBoundingClientRect();
    say('hidden', Math.max(0, Math.round(details.getBoundingClientRect().bottom - Math.min(panel.bottom, innerHeight))));
    redraw();
  }

  // Moves the view so that a thing and its lanes are in it, past a filter of time.
  function reveal(thing) {
    if (thing.end < filter.from || thing.begin > filter.to) filter.setTime(0, scene.end);
    revealMoment(thing.at);
    const places = thing.lanes.map((lane) => painter.byLane.get(lane)).filter(Boolean);
    const bottom = Math.max(...places.map((place) => place.top + place.height));
    const top = Math.min(...places.map((place) => place.top));
    if (bottom - view.top > canvas.clientHeight) view.top = bottom - canvas.clientHeight;
    if (top - painter.head < view.top) view.top = top - painter.head;
  }

  function revealMoment(at) {
    const half = (view.right - view.left) / 2;
    if (at < view.left || at > view.right) show(at - half, at + half);
  }

  // The selection does not describe a moment that the cursor has left.
  function cursorMoved(at) {
    if (painter.selected && painter.selected.at !== at) {
      painter.selected = null;
      byId('selected').replaceChildren(hint);
    }
    revealMoment(at);
    redraw();
  }

  function step(by) {
    // A message comes before the events that it causes at the same moment.
    const rank = (thing) => (thing.form === 'event' ? 1 : 0);
    stops ??= things.filter((thing) => filter.shows(thing) && thing.form !== 'fault' && thing.form !== 'down').sort((left, right) => left.at - right.at || rank(left) - rank(right));
    if (!stops.length) return;
    const selected = stops.indexOf(painter.selected);
    const before = (at) => countWhile(stops, (thing) => thing.at < at);
    let next = selected + by;
    if (selected < 0 && cursor) next = by > 0 ? before(cursor.at + 1) : before(cursor.at) - 1;
    else if (selected < 0) next = before(view.left);
    select(stops[Math.min(Math.max(next, 0), stops.length - 1)], true);
  }

  function nextPiece() {
    const buttons = [...byId('conflict').querySelectorAll('button'), ...byId('evidence').querySelectorAll('button')];
    if (!buttons.length) return;
    piece = (piece + 1) % buttons.length;
    buttons[piece].click();
  }

  // As much time round a moment, up to `half` on each side, as has few enough messages.
  function readable(middle, half) {
    const times = things.filter((thing) => thing.form === 'message').map((thing) => Math.abs(thing.begin - middle)).sort((left, right) => left - right);
    return Math.min(half, Math.max(NEAR_MIN, times[FIRST_MESSAGES] ?? half));
  }

  // Narrows a period to the `wanted` things in it. If those are too brief to show their messages, it only loses its idle start.
  function showBusy(left, right, wanted) {
    const isInside = (thing) => thing.end >= left && thing.begin <= right;
    const inside = wanted.filter(isInside);
    let from = Math.max(left, Math.min(...inside.map((thing) => thing.begin)));
    let to = Math.min(right, Math.max(...inside.map((thing) => thing.end)));
    if (!(to - from >= BUSY_MIN)) {
      const first = things.find((thing) => ['message', 'event'].includes(thing.form) && thing.kind !== 'up' && isInside(thing));
      [from, to] = [Math.max(left, first?.begin ?? left), right];
    }
    show(from - 0.06 * (to - from), to + 0.06 * (to - from));
  }

  // A violation found during the run is its last event. The history is checked after the run, so for that
  // kind this is the non-linearizable operation, with any nearby operations that contradict it. A liveness
  // violation is reported long after progress stopped, so the view shows that earlier moment.
  function violation() {
    if (data.focus) {
      show(...data.focus);
      return;
    }
    const stall = things.find((thing) => thing.kind === 'stall');
    if (stall) {
      const half = readable(stall.begin, FIRST_SPAN / 2);
      const left = Math.max(-0.1 * half, stall.begin - 0.7 * half);
      show(left, left + 2 * half);
      select(stall, true);
      return;
    }
    const unplaceable = things.find((thing) => thing.role === 'unplaceable');
    const last = things.find((thing) => thing.kind === 'violation' && !(cursor && thing.begin === unplaceable?.end));
    const guilty = last ?? unplaceable ?? things.findLast((thing) => thing.role === 'conflict');
    const span = scene.end > 2 * FIRST_SPAN ? FIRST_SPAN : scene.end;
    if (guilty && !last) {
      const near = things.filter((thing) => thing.role && Math.abs(thing.begin - guilty.begin) < span / 2);
      const [left, right] = [Math.min(...near.map((thing) => thing.begin)), Math.max(...near.map((thing) => thing.end))];
      const middle = (guilty.begin + guilty.end) / 2;
      const half = readable(middle, Math.min(span / 2, Math.max(NEAR_MIN, guilty.end - left, right - guilty.begin) * 1.2));
      showBusy(middle - half, middle + half, near);
    } else {
      const end = last?.begin ?? scene.end;
      const part = readable(end, span);
      showBusy(end - part * 0.9, end + part * 0.1, last ? things.filter((thing) => thing === last || data.evidence.includes(thing.number)) : []);
    }
    if (guilty) select(guilty, true);
  }

  function theme() {
    turnTheme();
    painter.readColours();
    redraw();
  }

  // The middle of what is drawn, where nothing lighter lies over it.
  function clickOn(form) {
    const isBetweenNodes = ({ thing }) => thing.lanes.every((lane) => data.isNode[lane]);
    const hits = painter.hits.filter((hit) => hit.thing.form === form && isBetweenNodes(hit) && painter.at(...middleOf(hit)) === hit.thing);
    if (!hits.length) return;
    const [left, top] = middleOf(hits[0]);
    const corner = canvas.getBoundingClientRect();
    for (const kind of ['pointerdown', 'pointerup']) canvas.dispatchEvent(new PointerEvent(kind, { clientX: corner.left + left, clientY: corner.top + top, bubbles: true }));
  }

  const hint = byId('selected').firstChild;
  fillPanels(data, things, select);
  if (data.trials.length) fillTrials(data.trials);
  byId('in').addEventListener('click', () => zoom(0.5));
  byId('out').addEventListener('click', () => zoom(2));
  byId('fit').addEventListener('click', () => show(0, scene.end));
  byId('end').addEventListener('click', violation);
  byId('theme').addEventListener('click', theme);
  // Painting in the next frame would show a stretched diagram until then.
  new ResizeObserver(paint).observe(canvas);
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => { painter.readColours(); redraw(); });

  const timeAt = (left) => view.left + ((left - painter.gutter) / Math.max(1, canvas.clientWidth - painter.gutter - 10)) * (view.right - view.left);
  canvas.addEventListener('wheel', (event) => {
    event.preventDefault();
    if (event.shiftKey) { view.top += event.deltaY; redraw(); return; }
    if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) { move(event.deltaX / canvas.clientWidth); return; }
    zoom(Math.exp(event.deltaY * 0.002), timeAt(event.offsetX));
  }, { passive: false });
  let drag = null;
  canvas.addEventListener('pointerdown', (event) => {
    drag = { x: event.offsetX, y: event.offsetY, left: view.left, right: view.right, top: view.top, isMoved: false };
    if (event.isTrusted) canvas.setPointerCapture(event.pointerId);
    canvas.classList.add('dragging');
  });
  canvas.addEventListener('pointermove', (event) => {
    if (drag) {
      const by = ((event.offsetX - drag.x) / Math.max(1, canvas.clientWidth - painter.gutter)) * (drag.right - drag.left);
      drag.isMoved ||= Math.abs(event.offsetX - drag.x) + Math.abs(event.offsetY - drag.y) > 4;
      view.top = drag.top - (event.offsetY - drag.y);
      show(drag.left - by, drag.right - by);
      return;
    }
    const thing = painter.at(event.offsetX, event.offsetY);
    const tip = byId('tip');
    tip.hidden = !thing;
    if (thing) {
      tip.textContent = thing.text;
      tip.style.left = `${Math.min(event.offsetX + 14, Math.max(0, canvas.clientWidth - 300))}px`;
      tip.style.top = `${canvas.offsetTop + event.offsetY + 16}px`;
    }
    if (thing !== painter.hover) { painter.hover = thing; redraw(); }
  });
  canvas.addEventListener('pointerup', (event) => {
    canvas.classList.remove('dragging');
    const isClick = drag && !drag.isMoved;
    drag = null;
    const thing = isClick && painter.at(event.offsetX, event.offsetY);
    if (thing) select(thing, false);
    // A fault covers much of a lane, so a click on it means the moment too.
    if (isClick && !thing) cursor?.move(timeAt(event.offsetX));
    else if (thing && thing.family === 'faults' && thing.end > thing.begin) cursor?.set(timeAt(event.offsetX));
  });
  byId('plot').addEventListener('click', (event) => cursor?.move(timeAt(event.offsetX)));
  canvas.addEventListener('pointerleave', () => { byId('tip').hidden = true; painter.hover = null; redraw(); });

  const keys = {
    '+': () => zoom(0.6), '=': () => zoom(0.6), '-': () => zoom(1.6), 0: () => show(0, scene.end), v: violation, t: theme, e: nextPiece,
    n: () => step(1), p: () => step(-1), ArrowLeft: () => move(-0.15), ArrowRight: () => move(0.15),
    ArrowUp: () => { view.top -= 40; redraw(); }, ArrowDown: () => { view.top += 40; redraw(); },
    '/': () => byId('search').focus(), Escape: () => (closeMenus() ?? canvas).focus(),
  };
  if (cursor) Object.assign(keys, { ']': () => cursor.toChange(1), '[': () => cursor.toChange(-1), Home: () => cursor.move(0), End: () => cursor.move(scene.end) });
  // Closes the menus that `target` is not in, and returns the button of one that was open.
  function closeMenus(target = null) {
    const open = [...document.querySelectorAll('nav details[open]')].filter((menu) => !menu.contains(target));
    open.forEach((menu) => { menu.open = false; });
    return open[0]?.querySelector('summary');
  }
  document.addEventListener('pointerdown', (event) => closeMenus(event.target));
  document.addEventListener('keydown', (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const isTyping = event.target instanceof HTMLInputElement && event.target.type !== 'range' && event.key !== 'Escape';
    const act = isTyping ? null : keys[event.key];
    if (act) { event.preventDefault(); act(); }
  });

  const address = new URLSearchParams(location.hash.slice(1));
  if (address.has('kinds')) filter.setFamilies(address.get('kinds').split(','));
  if (address.has('search')) filter.setWords(address.get('search'));
  layout();
  for (const id of ['from', 'to']) if (address.has(id)) byId(id).value = address.get(id);
  if (address.has('from') || address.has('to')) byId('to').dispatchEvent(new Event('change'));
  else if (address.has('left')) show(Number(address.get('left')), Number(address.get('right')));
  else {
    violation();
    if (data.opening) show(...data.opening);
  }
  const at = parseFloat(address.get('at'));
  if (Number.isFinite(at)) cursor?.move(at * 1e6);
  // Presses the mouse where the first thing of this form is drawn, so that a test clicks as people do.
  const clicked = address.get('click');
  if (clicked) setTimeout(() => clickOn(clicked), 300);
  if (address.has('press')) setTimeout(() => [...address.get('press')].forEach((key) => keys[key]?.()), 50);
}

start().catch((error) => {
  console.error(error);
  byId('canvas').replaceWith(element('p', `The timeline cannot be rendered: ${error}`, 'broken'));
});
