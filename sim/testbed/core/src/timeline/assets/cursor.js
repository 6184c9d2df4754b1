// The cursor: the moment whose state is shown, and the controls that move it.

// Returns `null` if the run has no state to show. `step` selects the next or previous event, and `moved` is told the new moment.
function makeCursor(data, step, moved) {
  if (!data.scene.replicas?.changes.at.length) return null;
  const replicas = makeReplicas(data.scene.replicas);
  const showState = makeStatePanel(data, replicas);
  const cursor = { at: data.scene.end };
  const slider = byId('slider');
  const render = once(() => {
    showState(cursor.at);
    say('cursor', cursor.at);
  });

  cursor.set = (at) => {
    cursor.at = Math.min(Math.max(Math.round(at), 0), data.scene.end);
    slider.value = cursor.at;
    slider.setAttribute('aria-valuetext', seconds(cursor.at));
    byId('moment').textContent = seconds(cursor.at);
    render();
  };
  cursor.move = (at) => {
    cursor.set(at);
    moved(cursor.at);
  };
  cursor.toChange = (by) => cursor.move(replicas.changeFrom(cursor.at, by) ?? cursor.at);

  byId('inside').hidden = false;
  byId('cursor-keys').hidden = false;
  slider.max = data.scene.end;
  slider.addEventListener('input', () => cursor.move(Number(slider.value)));
  // The slider's own step of one microsecond would be of no use.
  slider.addEventListener('keydown', (event) => {
    const by = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1 }[event.key];
    if (!by) return;
    event.preventDefault();
    event.stopPropagation();
    step(by);
  });
  byId('previous').addEventListener('click', () => step(-1));
  byId('next').addEventListener('click', () => step(1));
  byId('previous-change').addEventListener('click', () => cursor.toChange(-1));
  byId('next-change').addEventListener('click', () => cursor.toChange(1));
  byId('search').addEventListener('input', render);
  cursor.set(cursor.at);
  return cursor;
}
