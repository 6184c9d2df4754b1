// Paints the diagram: time from left to right, a lane for each node and client.

const GUTTER_MIN = 74;
const HEAD = 26;
// The numbers of the evidence have a strip of their own below the axis, where they cover no message.
const NUMBER_STRIP = 20;
const NUMBER_WIDTH = 18;
const NODE_LANE = 92;
// Lanes are lower where the state at the cursor needs the room.
const LANES_HIGH_MAX = 340;
const NODE_LANE_LOW = 68;
const CLIENT_LANE_LOW = 32;
const CLIENT_LANE = 40;
const THREAD_LANE = 76;
const BAND = 15;
const OPERATION_ROW = 13;
// More messages in view than this fade, so that what is behind them shows.
const MESSAGES_CLEAR = 100;
const MESSAGES_LABELLED = 60;
// Of more things in view than this, only those are drawn that differ in their place.
const THINGS_ALL_DRAWN = 4000;
const FAINTEST = 0.25;
const NAME_FONT = '600 13px system-ui, "DejaVu Sans", sans-serif';

// Clears a canvas and adapts it to its size on the screen, which it returns.
function clearCanvas(canvas) {
  const context = canvas.getContext('2d');
  const ratio = window.devicePixelRatio || 1;
  const [width, height] = [canvas.clientWidth, canvas.clientHeight];
  if (canvas.width !== Math.round(width * ratio) || canvas.height !== Math.round(height * ratio)) {
    canvas.width = Math.round(width * ratio);
    canvas.height = Math.round(height * ratio);
  }
  context.setTransform(ratio, 0, 0, ratio, 0, 0);
  context.clearRect(0, 0, width, height);
  context.textBaseline = 'middle';
  return [width, height];
}

function makePainter(data, canvas) {
  const { scene } = data;
  const isLow = Boolean(scene.replicas) && data.isNode.reduce((height, isNode) => height + (isNode ? NODE_LANE : CLIENT_LANE), 0) > LANES_HIGH_MAX;
  const [nodeLane, clientLane] = isLow ? [NODE_LANE_LOW, CLIENT_LANE_LOW] : [NODE_LANE, CLIENT_LANE];
  const middle = nodeLane / 2;
  const head = HEAD + (data.evidence.length ? NUMBER_STRIP : 0);
  // The distance of disk writes from the top of a node's lane.
  const disk = Math.round(nodeLane * 0.72);
  const isNewBand = ([, state], number, samples) => number === 0 || [data.role, ...data.band].some((column) => state[column] !== samples[number - 1][1][column]);
  const bands = new Map(Object.entries(scene.states).map(([lane, samples]) => [Number(lane), samples.filter(isNewBand)]));
  // What the filter lets through, and what is drawn in spite of it.
  let [passed, downs, ends] = [[], [], []];
  const context = canvas.getContext('2d');
  const painter = { selected: null, hover: null, hits: [], visible: 0, bands: 0, gutter: GUTTER_MIN, head };
  let colours = {};
  painter.readColours = () => {
    const style = getComputedStyle(document.documentElement);
    const names = ['ink', 'soft', 'faint', 'grid', 'stripe', 'panel', 'leader', 'candidate', 'follower', 'band-ink', 'down', 'fault', 'fault-edge', 'write', 'vote', 'append', 'beat', 'client', 'snapshot', 'lost', 'ok', 'ok-edge', 'bad', 'bad-ink', 'conflict', 'conflict-ink', 'open', 'open-edge', 'focus'];
    colours = Object.fromEntries(names.map((name) => [name, style.getPropertyValue(`--${name}`).trim()]));
  };
  painter.readColours();
  painter.colour = (name) => colours[name];

  painter.layout = (filter, things) => {
    passed = things.filter(filter.shows);
    painter.passed = passed.length;
    downs = things.filter((thing) => thing.form === 'down');
    ends = things.filter((thing) => thing.kind === 'violation' || thing.kind === 'stall');
    const threads = new Set(things.filter((thing) => thing.form === 'event' && ['switch', 'meanwhile'].includes(thing.kind)).map((thing) => thing.lane));
    const rows = new Map();
    things.filter((thing) => thing.form === 'operation').forEach((thing) => rows.set(thing.lane, Math.max(rows.get(thing.lane) ?? 1, thing.row + 1)));
    let top = head;
    // A lane whose name begins with that of a node, such as one of its threads, lies below that node.
    const owner = (lane) => scene.lanes.findIndex((name, other) => other === lane || (data.isNode[other] && scene.lanes[lane].startsWith(`${name} `)));
    const ordered = [...scene.lanes.keys()].sort((left, right) => owner(left) - owner(right));
    painter.lanes = ordered.filter((lane) => filter.lanes.has(lane)).map((lane) => {
      const isNode = data.isNode[lane];
      const isThread = !isNode && threads.has(lane);
      const height = isNode ? nodeLane : Math.max(isThread ? THREAD_LANE : clientLane, 18 + OPERATION_ROW * (rows.get(lane) ?? 1));
      const place = { lane, isNode, isThread, top, height, name: scene.lanes[lane] };
      top += height;
      return place;
    });
    painter.height = top;
    context.font = NAME_FONT;
    painter.gutter = Math.max(GUTTER_MIN, ...painter.lanes.map((place) => Math.ceil(context.measureText(place.name).width) + 22));
    painter.byLane = new Map(painter.lanes.map((place) => [place.lane, place]));
  };

  // Where messages leave and arrive: the line in the middle of a node's lane, the top of a client's.
  const lineOf = (place, view) => place.top - view.top + (place.isNode ? middle : 12);

  // Leaves out things that would be drawn next to one of the same look. The selection and the evidence stay.
  function thinned(things, x, numbers) {
    if (things.length <= THINGS_ALL_DRAWN) return things;
    const lastAt = new Map();
    return things.filter((thing) => {
      if (thing.family === 'faults' || thing.role || thing === painter.selected || numbers.has(thing.number)) return true;
      const [left, right] = [x(thing.begin), x(thing.end)];
      const gap = thing.form === 'message' ? scene.lanes.length : 3;
      thing.look ??= `${thing.form} ${thing.family} ${thing.lanes} ${thing.row} ${thing.fate}`;
      if (right - left < gap && left - lastAt.get(thing.look) < gap) return false;
      lastAt.set(thing.look, left);
      return true;
    });
  }

  // `cursor` is the moment of the cursor, if there is one.
  painter.draw = (view, evidence, cursor) => {
    const [width, height] = clearCanvas(canvas);
    context.font = '12px system-ui, "DejaVu Sans", sans-serif';
    painter.hits = [];
    painter.visible = 0;
    painter.bands = 0;
    const x = (at) => painter.gutter + ((at - view.left) / (view.right - view.left)) * (width - painter.gutter - 10);
    painter.x = x;
    const inView = (thing) => thing.end >= view.left && thing.begin <= view.right;
    drawLanes(width, height, view, x);
    const numbers = new Map(evidence.map((number, place) => [number, place + 1]));
    const shown = thinned(passed.filter(inView), x, numbers);
    const labels = new Map();
    for (const thing of shown) if (thing.form === 'fault' || thing.form === 'down') drawFault(thing, view, x, labels);
    for (const place of painter.lanes) if (place.isNode) drawBand(place, view, x, width);
    for (const thing of shown) if (thing.form === 'write') drawWrite(thing, view, x);
    const messages = shown.filter((thing) => thing.form === 'message');
    context.globalAlpha = Math.max(FAINTEST, Math.min(1, MESSAGES_CLEAR / messages.length));
    messages.forEach((thing) => drawMessage(thing, view, x));
    context.globalAlpha = 1;
    if (data.labels_messages) drawMessageLabels(messages);
    for (const thing of shown) if (thing.form === 'operation') drawOperation(thing, view, x);
    if (data.labels_messages) drawCaptions(width);
    for (const thing of ends) if (inView(thing)) drawEnd(thing, height, x);
    if (cursor >= view.left && cursor <= view.right) drawCursor(x(cursor), height);
    for (const thing of shown) if (thing.form === 'event') drawEvent(thing, view, x);
    const numbered = shown.filter((thing) => thing.form === 'event' && numbers.has(thing.number) && painter.byLane.has(thing.lane));
    numbered.forEach((thing) => drawStem(thing, view, x));
    drawSelected(view, x);
    drawAxis(width, height, view, x);
    drawNumbers(numbered, numbers, width, x);
    drawNames(height, view);
  };

  function drawLanes(width, height, view, x) {
    painter.lanes.forEach((place, number) => {
      context.fillStyle = number % 2 ? colours.stripe : colours.panel;
      context.fillRect(0, place.top - view.top, width, place.height);
      context.strokeStyle = colours.faint;
      context.lineWidth = 1;
      context.beginPath();
      const y = lineOf(place, view) + 0.5;
      context.moveTo(painter.gutter, y);
      context.lineTo(width, y);
      context.stroke();
    });
  }

  function drawNames(height, view) {
    context.fillStyle = colours.panel;
    context.fillRect(0, HEAD, painter.gutter - 6, height - HEAD);
    context.textAlign = 'right';
    context.font = NAME_FONT;
    context.fillStyle = colours.ink;
    for (const place of painter.lanes) {
      const y = place.top - view.top + (place.isNode ? middle : 14);
      if (y > head) context.fillText(place.name, painter.gutter - 14, y);
    }
    context.textAlign = 'left';
    context.font = '12px system-ui, "DejaVu Sans", sans-serif';
  }

  function drawAxis(width, height, view, x) {
    context.fillStyle = colours.panel;
    context.fillRect(0, 0, width, head);
    const span = view.right - view.left;
    const about = span / Math.max(2, (width - painter.gutter) / 110);
    const power = 10 ** Math.floor(Math.log10(about));
    const step = [1, 2, 5, 10].map((factor) => factor * power).find((size) => size >= about);
    const digits = Math.min(6, Math.max(0, 6 - Math.floor(Math.log10(step))));
    context.strokeStyle = colours.grid;
    context.fillStyle = colours.soft;
    context.textAlign = 'center';
    for (let at = Math.ceil(view.left / step) * step; at <= view.right; at += step) {
      context.beginPath();
      context.moveTo(x(at), HEAD - 4);
      context.lineTo(x(at), HEAD);
      context.stroke();
      context.fillText(`${(at / 1e6).toFixed(digits)} s`, x(at), 12);
    }
    context.textAlign = 'left';
    if (scene.whole_from > Math.max(0, view.left)) {
      context.fillStyle = colours.soft;
      context.fillText('← earlier messages and events are omitted', Math.max(painter.gutter, Math.min(x(scene.whole_from) - 290, width - 300)), head + 8);
    }
    if (scene.whole_until !== null && scene.whole_until < view.right) {
      context.fillText('later ones are omitted →', Math.max(painter.gutter, Math.min(x(scene.whole_until) + 6, width - 220)), head + 8);
    }
  }

  function drawBand(place, view, x, width) {
    const top = lineOf(place, view) - BAND / 2;
    const changes = bands.get(place.lane) ?? [];
    changes.forEach(([at, state], number) => {
      const until = changes[number + 1]?.[0] ?? scene.end;
      if (until < view.left || at > view.right) return;
      const left = Math.max(painter.gutter, x(at));
      const right = Math.min(width, x(until));
      const colour = data.role_colours[state[data.role]] ?? 'follower';
      context.fillStyle = colours[colour];
      context.fillRect(left, top, Math.max(1, right - left), BAND);
      painter.bands += 1;
      const text = data.band.map((column) => fieldText(data, state, column)).join(' ');
      if (right - left > context.measureText(text).width + 10) {
        context.fillStyle = colour === 'follower' ? colours.ink : colours['band-ink'];
        context.fillText(text, left + 7, top + BAND / 2 + 0.5);
      }
    });
    // A node that is down has no role.
    for (const down of downs) {
      if (!down.lanes.includes(place.lane) || down.end < view.left || down.begin > view.right) continue;
      const left = Math.max(painter.gutter, x(down.begin));
      const right = Math.min(width, x(down.end));
      context.fillStyle = colours.panel;
      context.fillRect(left, top, Math.max(1, right - left), BAND);
      context.strokeStyle = colours.down;
      context.strokeRect(left, top + 0.5, Math.max(1, right - left), BAND - 1);
    }
  }

  function box(thing, place, view, x, top, height) {
    const left = Math.max(painter.gutter, x(thing.begin));
    const right = Math.max(left + 2, x(thing.end));
    return [left, place.top - view.top + top, right - left, height];
  }

  function drawFault(thing, view, x, rows) {
    let isCounted = false;
    for (const lane of thing.lanes) {
      const place = painter.byLane.get(lane);
      if (!place) continue;
      const area = box(thing, place, view, x, 2, place.height - 4);
      if (thing.end === thing.begin) drawMark(area);
      else if (thing.form === 'down') {
        context.save();
        context.beginPath();
        context.rect(...area);
        context.clip();
        context.strokeStyle = colours.down;
        context.lineWidth = 1;
        context.globalAlpha = 0.55;
        context.beginPath();
        for (let at = area[0] - place.height; at < area[0] + area[2]; at += 8) {
          context.moveTo(at, area[1] + area[3]);
          context.lineTo(at + place.height, area[1]);
        }
        context.stroke();
        context.restore();
      } else {
        context.fillStyle = colours.fault;
        context.fillRect(...area);
        context.strokeStyle = colours['fault-edge'];
        context.strokeRect(...area);
      }
      if (area[2] > 40 && !data.labels_messages) {
        context.fillStyle = colours.soft;
        context.save();
        context.beginPath();
        context.rect(...area);
        context.clip();
        // The kind of a planned fault is its name.
        const label = thing.form === 'down' || thing.kind === 'injected' ? thing.text : thing.kind;
        const width = Math.min(area[2], context.measureText(label).width + 12);
        const row = thing.form === 'down' ? 0 : rowFor(rows, lane, area[0], area[0] + width, isLow ? 2 : 3);
        context.fillText(label, area[0] + 5, area[1] + (thing.form === 'down' ? area[3] - 9 : 9 + 13 * row));
        context.restore();
      }
      painter.hits.push({ thing, weight: 40, area });
      isCounted = true;
    }
    painter.visible += isCounted;
  }

  // What happens in an instant hangs from the top of its lane.
  function drawMark([left, top, , height]) {
    context.strokeStyle = colours['fault-edge'];
    context.fillStyle = colours.lost;
    context.beginPath();
    context.moveTo(left, top);
    context.lineTo(left, top + height);
    context.stroke();
    context.beginPath();
    context.moveTo(left - 5, top);
    context.lineTo(left + 5, top);
    context.lineTo(left, top + 8);
    context.fill();
  }

  function drawWrite(thing, view, x) {
    const place = painter.byLane.get(thing.lanes[0]);
    if (!place) return;
    const area = box(thing, place, view, x, disk, 4);
    context.fillStyle = colours.write;
    context.fillRect(...area);
    painter.hits.push({ thing, weight: 8, area: [area[0], area[1] - 4, area[2], 12] });
    painter.visible += 1;
  }

  function drawOperation(thing, view, x) {
    const place = painter.byLane.get(thing.lane);
    if (!place) return;
    const area = box(thing, place, view, x, 18 + thing.row * OPERATION_ROW, OPERATION_ROW - 2);
    const placed = thing.place === null ? 'open' : 'ok';
    const [fill, edge, ink] = { unplaceable: ['bad', 'bad', 'bad-ink'], conflict: ['conflict', 'conflict', 'conflict-ink'] }[thing.role] ?? [placed, `${placed}-edge`, 'ink'];
    context.fillStyle = colours[fill];
    context.strokeStyle = colours[edge];
    context.setLineDash(thing.isOpen ? [3, 3] : []);
    context.fillRect(...area);
    context.strokeRect(...area);
    context.setLineDash([]);
    if (area[2] > 46 && (!data.labels_messages || area[2] > context.measureText(thing.text).width)) {
      context.save();
      context.beginPath();
      context.rect(...area);
      context.clip();
      context.fillStyle = colours[ink];
      context.font = '10px system-ui, "DejaVu Sans", sans-serif';
      context.fillText(thing.text, area[0] + 3, area[1] + area[3] / 2 + 0.5);
      context.restore();
    }
    painter.hits.push({ thing, weight: 6, area });
    painter.visible += 1;
  }

  const families = new Map(data.families.map((family) => [family.name, family]));
  const isLost = (thing) => thing.fate !== 'delivered' && thing.fate !== 'in flight';
  const colourOf = (thing) => {
    if (isLost(thing)) return colours.lost;
    return colours[families.get(thing.family)?.colour] ?? colours.soft;
  };

  function drawMessage(thing, view, x) {
    const from = painter.byLane.get(thing.from);
    const to = painter.byLane.get(thing.to);
    if (!from || !to) return;
    const isDown = to.top > from.top;
    const edge = (place, leaves) => lineOf(place, view) + (place.isNode ? (leaves === isDown ? 1 : -1) * BAND / 2 : 0);
    const line = [x(thing.begin), edge(from, true), x(thing.end), edge(to, false)];
    const hasArrived = thing.fate === 'delivered';
    // The line of an undelivered message stops short of its receiver.
    if (!hasArrived) [line[2], line[3]] = [Math.max(line[2], line[0] + 6), line[1] + (line[3] - line[1]) * 0.55];
    context.strokeStyle = colourOf(thing);
    context.fillStyle = context.strokeStyle;
    context.lineWidth = families.get(thing.family)?.is_hidden ? 0.8 : 1.3;
    context.setLineDash(hasArrived ? [] : [4, 3]);
    context.beginPath();
    context.moveTo(line[0], line[1]);
    context.lineTo(line[2], line[3]);
    context.stroke();
    context.setLineDash([]);
    if (thing.twice) {
      context.beginPath();
      context.moveTo(line[0] + 3, line[1]);
      context.lineTo(line[2] + 3, line[3]);
      context.stroke();
    }
    if (isLost(thing)) {
      context.beginPath();
      context.moveTo(line[2] - 4, line[3] - 4);
      context.lineTo(line[2] + 4, line[3] + 4);
      context.moveTo(line[2] + 4, line[3] - 4);
      context.lineTo(line[2] - 4, line[3] + 4);
      context.stroke();
    } else if (hasArrived) {
      const turn = Math.atan2(line[3] - line[1], line[2] - line[0]);
      context.beginPath();
      context.moveTo(line[2], line[3]);
      for (const side of [-0.35, 0.35]) context.lineTo(line[2] - 8 * Math.cos(turn + side), line[3] - 8 * Math.sin(turn + side));
      context.fill();
    }
    painter.hits.push({ thing, weight: 5, line });
    painter.visible += 1;
  }

  // Writes the whole text of each fault, and of each operation that is too short for it, unless that would cover another.
  function drawCaptions(right) {
    const taken = [];
    for (const { thing, area } of painter.hits.filter((hit) => ['fault', 'down', 'operation'].includes(hit.thing.form))) {
      const width = context.measureText(thing.text).width;
      if (thing.form === 'operation' && area[2] > width) continue;
      const start = thing.form === 'operation' ? area[0] + area[2] + 3 : area[0] + 4;
      const left = start + width < right ? start : Math.max(painter.gutter, (thing.form === 'operation' ? area[0] - 3 : right - 4) - width);
      const tops = { fault: [9, 22], down: [area[3] - 9, area[3] - 22], operation: [area[3] / 2, -7, area[3] + 7] }[thing.form];
      const top = tops.map((offset) => area[1] + offset).find((y) => isFree(taken, [left, y], width));
      if (top === undefined) continue;
      taken.push([left, top, width]);
      context.globalAlpha = 0.85;
      context.fillStyle = colours.panel;
      context.fillRect(left - 2, top - 6.5, width + 4, 13);
      context.globalAlpha = 1;
      context.fillStyle = thing.role === 'unplaceable' ? colours.bad : colours.ink;
      context.fillText(thing.text, left, top);
    }
  }

  const isFree = (taken, [left, top], width) => taken.every(([x, y, w]) => Math.abs(y - top) > 12 || left > x + w || x > left + width);

  // Writes each message's kind next to it, unless that would cover another label. Among many messages, only rare kinds get one.
  function drawMessageLabels(messages) {
    const [taken, counts] = [[], new Map()];
    messages.forEach(({ kind }) => counts.set(kind, (counts.get(kind) ?? 0) + 1));
    const isLabelled = (thing) => messages.length <= MESSAGES_LABELLED || counts.get(thing.kind) <= MESSAGES_LABELLED / 6;
    for (const { thing, line } of painter.hits.filter((hit) => hit.thing.form === 'message' && isLabelled(hit.thing))) {
      const width = context.measureText(thing.kind).width;
      const pointAt = (share) => [line[0] + (line[2] - line[0]) * share + 4, line[1] + (line[3] - line[1]) * share];
      const point = [0.3, 0.5, 0.7, 0.15].map(pointAt).find((it) => isFree(taken, it, width));
      if (!point) continue;
      taken.push([...point, width]);
      context.fillStyle = colourOf(thing);
      context.fillText(thing.kind, ...point);
    }
  }

  function drawEvent(thing, view, x) {
    const place = painter.byLane.get(thing.lane);
    if (!place) return;
    const y = thing.family === 'disk' ? place.top - view.top + disk + 8 : lineOf(place, view);
    context.fillStyle = { log: colours.append, disk: colours.write, snapshots: colours.snapshot }[thing.family] ?? colours.ink;
    if (thing.kind === 'violation' || thing.kind === 'lost') context.fillStyle = colours.bad;
    context.strokeStyle = colours.panel;
    context.lineWidth = 1;
    context.beginPath();
    context.arc(x(thing.begin), y, thing.kind === 'violation' ? 7 : 3.4, 0, 7);
    context.fill();
    context.stroke();
    painter.hits.push({ thing, weight: 3, point: [x(thing.begin), y] });
    painter.visible += 1;
  }

  const numberColour = (thing) => (thing.kind === 'violation' ? colours.bad : colours.focus);

  // A ring around a numbered event, and a dotted line up to its number.
  function drawStem(thing, view, x) {
    const [left, y] = [x(thing.begin), lineOf(painter.byLane.get(thing.lane), view)];
    context.strokeStyle = numberColour(thing);
    context.lineWidth = 1;
    context.setLineDash([1, 3]);
    context.beginPath();
    context.moveTo(left, head);
    context.lineTo(left, y - 6);
    context.stroke();
    context.setLineDash([]);
    context.lineWidth = 2;
    context.beginPath();
    context.arc(left, y, 6, 0, 7);
    context.stroke();
    context.lineWidth = 1;
  }

  function drawNumbers(things, numbers, width, x) {
    const lefts = spread(things.map((thing) => x(thing.begin)), NUMBER_WIDTH, painter.gutter, width - NUMBER_WIDTH / 2);
    const y = HEAD + 6;
    context.textAlign = 'center';
    context.font = '600 10px system-ui, "DejaVu Sans", sans-serif';
    things.forEach((thing, place) => {
      context.fillStyle = numberColour(thing);
      context.strokeStyle = context.fillStyle;
      context.beginPath();
      context.moveTo(lefts[place], y + 7);
      context.lineTo(x(thing.begin), head);
      context.stroke();
      context.beginPath();
      context.arc(lefts[place], y, 8, 0, 7);
      context.fill();
      context.fillStyle = colours.panel;
      context.fillText(String(numbers.get(thing.number)), lefts[place], y + 0.5);
      painter.hits.push({ thing, weight: 0, point: [lefts[place], y] });
    });
    context.textAlign = 'left';
    context.font = '12px system-ui, "DejaVu Sans", sans-serif';
  }

  function drawEnd(thing, height, x) {
    context.strokeStyle = colours.bad;
    context.lineWidth = 2;
    context.setLineDash([6, 4]);
    context.beginPath();
    context.moveTo(x(thing.begin), HEAD);
    context.lineTo(x(thing.begin), height);
    context.stroke();
    context.setLineDash([]);
    context.lineWidth = 1;
  }

  function drawCursor(left, height) {
    context.fillStyle = colours.focus;
    context.fillRect(left - 0.75, HEAD, 1.5, height);
    context.beginPath();
    context.moveTo(left - 6, head);
    context.lineTo(left + 6, head);
    context.lineTo(left, head + 9);
    context.fill();
  }

  function drawSelected(view, x) {
    for (const thing of [painter.hover, painter.selected]) {
      if (!thing) continue;
      const hit = painter.hits.find((one) => one.thing === thing);
      if (!hit) continue;
      context.strokeStyle = colours.focus;
      context.lineWidth = 3;
      context.beginPath();
      if (hit.line) {
        context.moveTo(hit.line[0], hit.line[1]);
        context.lineTo(hit.line[2], hit.line[3]);
      } else if (hit.point) context.arc(hit.point[0], hit.point[1], 7, 0, 7);
      else {
        const [left, top, width, height] = hit.area;
        context.rect(left - 3, top - 3, width + 6, height + 6);
      }
      context.stroke();
    }
  }

  // What is at a place of the canvas: the lightest of what is near.
  painter.at = (left, top) => {
    let best = null;
    for (const hit of painter.hits) {
      const far = distance(hit, left, top);
      if (far <= 6 && (best === null || hit.weight + far < best.score)) best = { score: hit.weight + far, thing: hit.thing };
    }
    return best?.thing ?? null;
  };
  return painter;
}
