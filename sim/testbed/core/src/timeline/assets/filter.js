// What is shown: lanes, kinds, words, time.

function makeFilter(data, changed, show) {
  const families = ['operations', ...data.families.map((family) => family.name), 'nodes', 'faults'];
  const hidden = data.families.filter((family) => family.is_hidden).map((family) => family.name);
  const filter = { lanes: new Set(data.scene.lanes.keys()), families: new Set(families.filter((family) => !hidden.includes(family))), words: [], from: 0, to: data.scene.end };
  const boxes = (id, names, has, set) => {
    const list = byId(id).querySelector('fieldset');
    return names.map((name, place) => {
      const label = document.createElement('label');
      const box = document.createElement('input');
      box.type = 'checkbox';
      box.checked = has(place, name);
      box.value = name;
      box.addEventListener('change', () => { set(place, name, box.checked); changed(); });
      label.append(box, ` ${name}`);
      list.append(label);
      return box;
    });
  };
  const put = (group, value, isIn) => (isIn ? group.add(value) : group.delete(value));
  boxes('lanes', data.scene.lanes, () => true, (place, name, isIn) => put(filter.lanes, place, isIn));
  const kinds = boxes('kinds', families, (place, name) => filter.families.has(name), (place, name, isIn) => put(filter.families, name, isIn));
  filter.setFamilies = (names) => {
    filter.families = new Set(names);
    kinds.forEach((box) => { box.checked = filter.families.has(box.value); });
  };
  filter.setWords = (text) => {
    filter.words = text.toLowerCase().split(/\s+/).filter(Boolean);
    byId('search').value = text;
  };
  filter.setTime = (from, to) => {
    [filter.from, filter.to] = [from, to];
    byId('from').value = from > 0 ? from / 1e6 : '';
    byId('to').value = to < data.scene.end ? to / 1e6 : '';
    changed();
  };
  const time = (id, otherwise) => {
    const value = parseFloat(byId(id).value);
    return Number.isFinite(value) ? Math.round(value * 1e6) : otherwise;
  };
  for (const id of ['from', 'to']) {
    byId(id).addEventListener('change', () => {
      const [from, to] = [time('from', 0), time('to', data.scene.end)];
      filter.setTime(from, to);
      if (from < to) show(from, to);
    });
  }
  byId('search').addEventListener('input', () => { filter.setWords(byId('search').value); changed(); });

  const saysWords = (thing) => filter.words.every((word) => {
    thing.words ??= `${thing.kind} ${thing.text}`.toLowerCase();
    // A word that ends in a digit is a whole name: k3 is not k30.
    const at = thing.words.indexOf(word);
    if (at < 0) return false;
    return !/\d$/.test(word) || new RegExp(`${word.replace(/[^\w]/g, '\\$&')}(?!\\d)`).test(thing.words);
  });
  filter.shows = (thing) => {
    if (thing.form === 'phase') return false;
    if (thing.end < filter.from || thing.begin > filter.to) return false;
    const isHere = thing.form === 'message' ? thing.lanes.every((lane) => filter.lanes.has(lane)) : thing.lanes.some((lane) => filter.lanes.has(lane));
    if (!isHere && thing.lanes.length) return false;
    if (thing.form === 'fault' || thing.form === 'down') return filter.families.has('faults');
    return filter.families.has(thing.family) && saysWords(thing);
  };
  return filter;
}
