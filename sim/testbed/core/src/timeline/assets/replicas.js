// Reads the state of every replica at any moment from the recorded changes (`replicas.rs`).

function makeReplicas({ replicas, cells, texts, changes }) {
  // A cell is either a name, or an object with one name and its argument.
  const parts = cells.map((cell) => (typeof cell === 'string' ? [cell] : Object.entries(cell)[0]));
  // For each replica and kind of cell, the positions of each cell's changes, by the cell's argument.
  const tracks = replicas.map(() => ({}));
  changes.cell.forEach((cell, change) => {
    const [kind, argument] = parts[cell];
    const ofKind = (tracks[changes.replica[change]][kind] ??= new Map());
    if (ofKind.has(argument)) ofKind.get(argument).push(change);
    else ofKind.set(argument, [change]);
  });

  function valueOf(track, at) {
    const change = track?.[countWhile(track, (it) => changes.at[it] <= at) - 1];
    if (change === undefined || (changes.number[change] === 0 && changes.text[change] === 0)) return null;
    return { number: changes.number[change], text: texts[changes.text[change]], since: changes.at[change] };
  }

  function replicaAt({ name, group }, ofReplica, at) {
    const read = (kind, argument) => valueOf(ofReplica[kind]?.get(argument), at);
    const number = (kind) => read(kind)?.number ?? 0;
    // The arguments and values of all cells of a kind.
    const all = (kind) => [...ofReplica[kind] ?? []].map(([argument, track]) => [argument, valueOf(track, at)]).filter(([, value]) => value);
    return { name, group, read, number, all, isDown: 'status' in ofReplica && !number('status') };
  }

  return {
    hasLogs: parts.some(([kind]) => kind === 'status'),
    hasKeys: parts.some(([kind]) => kind === 'key'),
    // The groups, each with its replicas after all changes up to and including `at`.
    groupsAt(at) {
      const all = replicas.map((replica, place) => replicaAt(replica, tracks[place], at));
      const names = [...new Set(all.map((replica) => replica.group))];
      return names.map((name) => ({ name, replicas: all.filter((replica) => replica.group === name) }));
    },
    // The time of the next (1) or previous (-1) change.
    changeFrom: (at, by) => changes.at[by > 0 ? countWhile(changes.at, (it) => it <= at) : countWhile(changes.at, (it) => it < at) - 1],
  };
}
