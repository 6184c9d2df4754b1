// Where things lie beside each other: rows without overlap, and what is near a point.

// The first row of labels or numbers in `rows` that is free from `left` to `right`.
function rowFor(rows, lane, left, right, count) {
  const taken = rows.get(lane) ?? [];
  rows.set(lane, taken);
  for (let row = 0; row < count; row += 1) {
    if ((taken[row] ?? -Infinity) <= left) {
      taken[row] = right;
      return row;
    }
  }
  return count - 1;
}

// Moves ascending positions apart by `gap`, and keeps them between `low` and `high`. Too many for that get a smaller gap.
function spread(positions, gap, low, high) {
  const step = Math.min(gap, (high - low) / Math.max(1, positions.length - 1));
  const moved = [];
  positions.forEach((position, place) => moved.push(Math.max(position, place ? moved[place - 1] + step : low)));
  for (let place = moved.length - 1; place >= 0; place -= 1) moved[place] = Math.min(moved[place], (moved[place + 1] ?? high + step) - step);
  return moved;
}

// How far a point is from what was drawn as a line, a point or an area.
function distance({ line, point, area }, left, top) {
  if (point) return Math.hypot(left - point[0], top - point[1]) - 2;
  if (area) return left >= area[0] - 2 && left <= area[0] + area[2] + 2 && top >= area[1] && top <= area[1] + area[3] ? 0 : 99;
  const [dx, dy] = [line[2] - line[0], line[3] - line[1]];
  const along = Math.min(1, Math.max(0, ((left - line[0]) * dx + (top - line[1]) * dy) / (dx * dx + dy * dy || 1)));
  return Math.hypot(left - line[0] - along * dx, top - line[1] - along * dy);
}

function middleOf({ line, point, area }) {
  return point ?? (line ? [(line[0] + line[2]) / 2, (line[1] + line[3]) / 2] : [area[0] + area[2] / 2, area[1] + area[3] / 2]);
}
