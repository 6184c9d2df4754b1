// Renders the logs, shards and keys of all replicas at the cursor.

// A log shows its last entries, and those around the entries that the violation names.
const ENTRIES_SHOWN = 30;
const ENTRIES_AROUND = 2;
const KEYS_SHOWN = 24;
// Fewer keys are shown above the logs than below them.
const KEYS_SHOWN_FIRST = 5;
const TERM_COLOURS = 6;

function makeStatePanel(data, replicas) {
  const { subjects } = data;
  const classes = (flags) => Object.keys(flags).filter((name) => flags[name]).join(' ');
  const isNamed = (group) => subjects.groups.includes(group.name) || group.replicas.some((replica) => subjects.nodes.includes(replica.name));
  const isAnyGroupNamed = subjects.groups.length + subjects.nodes.length > 0;
  const areLogsLast = subjects.keys.length + subjects.shards.length > 0;
  const keysShown = areLogsLast && replicas.hasLogs ? Math.max(KEYS_SHOWN_FIRST, subjects.keys.length) : KEYS_SHOWN;
  const highest = (values) => values.reduce((left, right) => Math.max(left, right), 0);
  const printable = (text) => text.replace(/\p{Cc}/gu, (control) => `\\x${control.charCodeAt(0).toString(16).padStart(2, '0')}`);
  const ascending = (values) => [...new Set(values)].sort((left, right) => left - right);

  function row(...cells) {
    const made = element('tr');
    made.append(...cells);
    return made;
  }

  function section(id, title, note, ...contents) {
    const made = element('section');
    made.id = id;
    const heading = element('h2', title);
    heading.append(element('span', note));
    made.append(heading, ...contents);
    return made;
  }

  function scrolling(rows) {
    const table = element('table');
    table.append(...rows);
    const frame = element('div', undefined, 'scrolls');
    frame.append(table);
    return frame;
  }

  function nodeHeader(replica, at) {
    const header = element('th', undefined, 'node');
    const value = (kind, text, className = '') => element('span', text, `${className} ${classes({ fresh: replica.read(kind)?.since === at })}`.trim());
    const status = replica.read('status')?.text ?? 'not started';
    const [first, second] = [element('div'), element('div', undefined, 'soft')];
    first.append(element('b', replica.name, classes({ named: subjects.nodes.includes(replica.name) })), ' ', value('status', status, `role ${status}`), ' ', value('term', `term ${replica.number('term')}`));
    if (replica.read('vote')) first.append(' ', value('vote', `vote ${replica.read('vote').text}`, 'soft'));
    second.append(value('commit', `commit ${replica.number('commit')}`), ', ', value('applied', `applied ${replica.number('applied')}`), ', ', value('last', `last ${replica.number('last')}`));
    header.append(first, second);
    header.title = `${replica.name}: ${status}, term ${replica.number('term')}, voted for ${replica.read('vote')?.text ?? 'nobody'}, commit ${replica.number('commit')}, applied ${replica.number('applied')}, compacted ${replica.number('compacted')}, last ${replica.number('last')}`;
    return header;
  }

  function entryCell(replica, index, at) {
    if (index <= replica.number('compacted')) return element('td', 'compacted', 'compacted');
    const entry = index <= replica.number('last') && replica.read('entry', index);
    if (!entry) return element('td');
    const flags = { uncommitted: index > replica.number('commit'), fresh: entry.since === at };
    const box = element('div', undefined, `entry term${entry.number % TERM_COLOURS} ${classes(flags)}`);
    box.append(element('b', entry.number), ` ${entry.text}`);
    box.title = `${replica.name}, entry ${index} of term ${entry.number}: ${entry.text}`;
    const cell = element('td');
    cell.append(box);
    return cell;
  }

  function logTable(group, at) {
    const ends = group.replicas.map((replica) => replica.number('last'));
    const last = highest(ends);
    const start = Math.max(1, Math.min(...group.replicas.filter((replica) => replica.number('last')).map((replica) => replica.number('compacted'))));
    const named = isNamed(group) || !isAnyGroupNamed ? subjects.entries : [];
    const upTo = (end, length) => Array.from({ length }, (_, back) => end - back);
    const wanted = [...upTo(last, ENTRIES_SHOWN), ...ends, ...named.flatMap((index) => upTo(index + ENTRIES_AROUND, 2 * ENTRIES_AROUND + 1))];
    const indexes = ascending(wanted).filter((index) => index <= last && (index >= start || named.includes(index)));
    // `null` stands for entries that are left out.
    const columns = indexes.flatMap((index, place) => (index > (indexes[place - 1] ?? start - 1) + 1 ? [null, index] : [index]));
    const heads = columns.map((index) => element('th', index ?? '…', classes({ named: named.includes(index) })));
    const rows = group.replicas.map((replica) => {
      const made = row(nodeHeader(replica, at), ...columns.map((index) => (index === null ? element('td') : entryCell(replica, index, at))));
      made.className = classes({ down: replica.isDown });
      return made;
    });
    return scrolling([row(element('th', group.name || 'index', 'node'), ...heads), ...rows]);
  }

  function logs(groups, at) {
    const ordered = [...groups].sort((left, right) => isNamed(right) - isNamed(left));
    return section('logs', 'Logs', 'each entry has its term and command; dashed ones are not committed', ...ordered.map((group) => logTable(group, at)));
  }

  // A group is represented by the replica that has applied the most entries.
  function shards(groups, at) {
    const lines = groups.map((group) => {
      const replica = group.replicas.reduce((best, other) => (other.number('applied') > best.number('applied') ? other : best));
      const owners = replica.all('owner');
      return { group, replica, isOwners: owners.length > 0, values: new Map(owners.length ? owners : replica.all('shard')) };
    }).filter((line) => line.replica.read('config') || line.values.size);
    const numbers = ascending(lines.flatMap((line) => [...line.values.keys()]));
    if (!numbers.length) return null;
    const heads = numbers.map((shard) => element('th', `shard ${shard}`, classes({ named: subjects.shards.includes(shard) })));
    const rows = lines.map(({ group, replica, isOwners, values }) => {
      const header = element('th', undefined, 'node');
      header.append(element('b', isOwners ? 'owner' : group.name), element('span', ` config ${replica.number('config')}`, 'soft'));
      return row(header, ...numbers.map((shard) => {
        const value = values.get(shard);
        const cell = element('td', value?.text, value && classes({ served: value.number, unserved: !isOwners && !value.number, fresh: value.since === at }));
        if (value) cell.title = `${replica.name}, shard ${shard}: ${value.text}`;
        return cell;
      }));
    });
    return section('shards', 'Shards', 'green ones are served', scrolling([row(element('th', '', 'node'), ...heads), ...rows]));
  }

  // Every key with its copies on each replica. The violation's keys come first, and then those that changed last.
  function keysOf(groups) {
    const found = new Map(subjects.keys.map((name) => [name, { name, since: Number.MAX_SAFE_INTEGER, copies: [] }]));
    for (const replica of groups.flatMap((group) => group.replicas)) {
      for (const [[name, place], value] of replica.all('key')) {
        if (!found.has(name)) found.set(name, { name, since: 0, copies: [] });
        const key = found.get(name);
        key.shard = place?.[0];
        key.since = Math.max(key.since, value.since);
        key.copies.push({ replica, config: place?.[1], value });
      }
    }
    return [...found.values()].sort((left, right) => right.since - left.since);
  }

  // Neighbours with equal values share a cell, so that differences stand out.
  function valueCells(key, group, at) {
    const runs = [];
    for (const replica of group.replicas) {
      const copies = key.copies.filter((copy) => copy.replica === replica);
      const texts = copies.map(({ config, value }) => (copies.length > 1 ? `${value.text} (copy from config ${config})` : value.text));
      const text = texts.join(', ') || (replica.read('incomplete') ? 'unknown' : '–');
      if (runs.at(-1)?.text !== text) runs.push({ text, names: [], soft: !copies.length });
      runs.at(-1).names.push(replica.name);
      runs.at(-1).fresh ||= copies.some(({ value }) => value.since === at);
    }
    return runs.map(({ text, names, soft, fresh }) => {
      const cell = element('td', text, classes({ soft, fresh, differs: runs.length > 1, subject: subjects.keys.includes(key.name) }));
      cell.colSpan = names.length;
      cell.title = `${names.join(' ')}, key ${key.name}: ${text}`;
      return cell;
    });
  }

  function keys(groups, at) {
    const all = keysOf(groups);
    const stores = groups.filter((group) => !group.replicas.some((replica) => replica.read('owner', 0)));
    const heads = stores.flatMap((group) => group.replicas).map((replica) => element('th', replica.name, classes({ named: subjects.nodes.includes(replica.name), down: replica.isDown })));
    // The search box selects keys too.
    const search = byId('search').value.trim();
    const matches = all.filter((key) => search && key.name.includes(search));
    const rows = (matches.length ? matches : all).slice(0, keysShown).map((key) => {
      const header = element('th', undefined, 'node');
      header.append(element('b', printable(key.name), classes({ named: subjects.keys.includes(key.name) })), element('span', key.shard === undefined ? '' : ` shard ${key.shard}`, 'soft'));
      return row(header, ...stores.flatMap((group) => valueCells(key, group, at)));
    });
    const order = subjects.keys.length ? "the violation's first" : 'latest changes first';
    const note = rows.length < all.length ? `${order}; ${rows.length} of ${all.length}, search for others` : order;
    return section('values', 'Keys', note, scrolling([row(element('th', '', 'node'), ...heads), ...rows]));
  }

  // Scrolls a table to the column that the violation names, or a log to its end.
  function scrollToSubject(frame) {
    const named = frame.querySelector('tr:first-child .named');
    if (named) frame.scrollLeft = named.offsetLeft + 2.5 * named.offsetWidth - frame.clientWidth;
    else if (frame.closest('#logs')) frame.scrollLeft = frame.scrollWidth;
  }

  return (at) => {
    const groups = replicas.groupsAt(at);
    const parts = { logs: replicas.hasLogs && logs(groups, at), shards: shards(groups, at), keys: replicas.hasKeys && keys(groups, at) };
    const order = areLogsLast ? [parts.shards, parts.keys, parts.logs] : [parts.logs, parts.shards, parts.keys];
    const panel = byId('state');
    const { scrollTop } = panel;
    panel.replaceChildren(...order.filter(Boolean));
    panel.querySelectorAll('#logs .scrolls, #shards .scrolls').forEach(scrollToSubject);
    panel.scrollTop = scrollTop;
  };
}
