// Plots the share of failing runs against the moment of reseeding, above the diagram and on its time axis.

const PLOT_TOP = 26;
const PLOT_BOTTOM = 10;

function drawPlot(trials, painter) {
  const canvas = byId('plot');
  const context = canvas.getContext('2d');
  const [width, height] = clearCanvas(canvas);
  const y = (share) => height - PLOT_BOTTOM - share * (height - PLOT_BOTTOM - PLOT_TOP);
  context.font = '11px system-ui, "DejaVu Sans", sans-serif';
  context.fillStyle = painter.colour('soft');
  context.fillText('Runs in which the failure recurs if the seed changes at this time', painter.gutter, 10);
  context.textAlign = 'right';
  for (const share of [0, 0.5, 1]) {
    context.fillStyle = painter.colour('soft');
    context.fillText(`${share * 100}%`, painter.gutter - 14, y(share));
    context.fillStyle = painter.colour('faint');
    context.fillRect(painter.gutter, Math.round(y(share)), width, 1);
  }
  context.textAlign = 'left';
  context.save();
  context.beginPath();
  context.rect(painter.gutter - 4, 0, width, height);
  context.clip();
  const points = trials.map(({ at, failed, runs }) => [painter.x(at), y(failed / runs)]);
  context.strokeStyle = painter.colour('bad');
  context.fillStyle = painter.colour('bad');
  context.lineWidth = 2;
  context.beginPath();
  points.forEach((point) => context.lineTo(...point));
  context.stroke();
  for (const point of points) {
    context.beginPath();
    context.arc(...point, 3.5, 0, 7);
    context.fill();
  }
  context.restore();
}

// Shows the plot, and lists its numbers in the side panel.
function fillTrials(trials) {
  byId('plot').hidden = false;
  byId('reseeded').hidden = false;
  byId('trials').replaceChildren(...trials.map(({ at, failed, runs }) => element('li', `${(at / 1e6).toFixed(3)} s: ${failed} of ${count(runs, 'run')}`)));
}
