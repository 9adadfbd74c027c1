// The map of regions: options for ECharts, which charts.js draws. It shows land, and no borders.
import "./vendor/topojson-client.min.js";

const STATUS_COLORS = { green: "#2fb344", orange: "#f76707", red: "#d63939", secondary: "#8792a2" };
const [BLUE, MOVE_COLOR] = ["#2f7ed8", "#ae5bd4"];
const MIN_WIDTH_DEGREES = 30;

/** Load the coastlines. A ring that crosses the 180th meridian continues beyond it. */
async function loadLand() {
  const topology = await (await fetch("/static/vendor/land-50m.json")).json();
  const land = topojson.feature(topology, topology.objects.land);
  const { geometry } = land.features[0];
  geometry.coordinates = geometry.coordinates.filter(([ring]) => ring[0][1] > -60); // no Antarctica
  for (const ring of geometry.coordinates.flat()) {
    ring.forEach((point, i) => (point[0] -= i && 360 * Math.round((point[0] - ring[i - 1][0]) / 360)));
    const west = ring.reduce((min, [longitude]) => Math.min(min, longitude), 180);
    if (west < -190) ring.forEach((point) => (point[0] += 360));
  }
  return land;
}
const land = await loadLand();

/** Return an equirectangular projection that fits the regions into the canvas, with a margin. */
function fit(regions, width, height, margin) {
  const [latitude, longitude] = [0, 1].map((axis) => {
    const values = regions.map((region) => region.position[axis]);
    const [min, max] = [Math.min(...values), Math.max(...values)];
    return { middle: (min + max) / 2, span: max - min };
  });
  const stretch = 1 / Math.max(0.6, Math.cos((latitude.middle * Math.PI) / 180));
  const scale = Math.min(
    (width - 4 * margin) / longitude.span,
    (height - 2 * margin) / (latitude.span * stretch),
    width / MIN_WIDTH_DEGREES,
  );
  return {
    toPixels: ([lat, lon]) => [width / 2 + (lon - longitude.middle) * scale, height / 2 - (lat - latitude.middle) * scale * stretch],
    toDegrees: ([x, y]) => [longitude.middle + (x - width / 2) / scale, latitude.middle - (y - height / 2) / scale / stretch],
  };
}

/** Return whether a point is on land, by counting the coastlines that a ray to the east crosses. */
function isOnLand([longitude, latitude]) {
  let isInside = false;
  for (const ring of land.features[0].geometry.coordinates.flat()) {
    for (let i = 1; i < ring.length; i++) {
      const [[x1, y1], [x2, y2]] = [ring[i - 1], ring[i]];
      const crosses = y1 > latitude !== y2 > latitude && longitude < x1 + ((latitude - y1) * (x2 - x1)) / (y2 - y1);
      if (crosses) isInside = !isInside;
    }
  }
  return isInside;
}

/** Return the nearest place to `point` that is in the canvas and `gap` pixels from all `taken`, on land if possible. */
function freePlace([x, y], taken, gap, size, toDegrees) {
  const isFree = (place) =>
    taken.every((other) => Math.hypot(place[0] - other[0], place[1] - other[1]) >= gap - 1) &&
    place.every((value, axis) => value > gap / 2 && value < size[axis] - gap / 2);
  if (isFree([x, y])) return [x, y];
  for (let distance = gap / 2; distance <= 4 * gap; distance += gap / 2) {
    const angles = Array.from({ length: 12 }, (_, i) => 0.3 + (i * Math.PI) / 6);
    const places = angles.map((angle) => [x - distance * Math.sin(angle), y - distance * Math.cos(angle)]).filter(isFree);
    if (places.length) return places.find((place) => isOnLand(toDegrees(place))) ?? places[0];
  }
  return [x, y];
}

/** Choose the side of a marker for its label: inside the canvas, and away from `obstacles` ([x, y, weight]). */
function labelSide([x, y], [halfWidth, halfHeight], radius, obstacles, [width, height]) {
  const [dx, dy] = [radius + halfWidth, radius + halfHeight];
  const centres = { right: [x + dx, y], left: [x - dx, y], top: [x, y - dy], bottom: [x, y + dy] };
  const cost = ([cx, cy]) => {
    const overflow = Math.max(0, halfWidth - cx, cx + halfWidth - width, halfHeight - cy, cy + halfHeight - height);
    const covered = obstacles.filter(([ox, oy]) => Math.abs(ox - cx) < halfWidth + 8 && Math.abs(oy - cy) < halfHeight + 12);
    return covered.reduce((sum, [, , weight]) => sum + weight, overflow);
  };
  const side = Object.keys(centres).reduce((best, each) => (cost(centres[each]) < cost(centres[best]) ? each : best));
  for (const share of [-1, -0.5, 0, 0.5, 1]) obstacles.push([centres[side][0] + share * halfWidth, centres[side][1], 20]);
  return side;
}

export function map({ regions, links, moves }, theme, echarts, element) {
  if (!echarts.getMap("land")) echarts.registerMap("land", land);
  const size = [element.clientWidth, element.clientHeight];
  const isRoomy = size[0] > 700 && regions.length <= 6;
  // Regions of one campus share a point, so their markers stand side by side and almost touch.
  const [radius, gap] = isRoomy ? [22, 50] : [14, 32];
  const { toPixels, toDegrees } = fit(regions, ...size, isRoomy ? 90 : 44);
  const points = new Map();
  for (const { name, position } of regions) points.set(name, freePlace(toPixels(position), [...points.values()], gap, size, toDegrees));
  // A marker that had to move aside is tied to its real position.
  const ties = regions.map(({ name, position }) => ({ coords: [toDegrees(points.get(name)), position.toReversed()] }));

  const isOnMap = ({ source, target }) => points.has(source) && points.has(target);
  const pairs = new Map(links.filter(isOnMap).map((link) => [[link.source, link.target].sort().join(), link]));
  const along = ({ source, target }, share) => points.get(source).map((a, axis) => a + share * (points.get(target)[axis] - a));
  const obstacles = [...points.values()].map((point) => [...point, 50]);
  for (const link of pairs.values()) obstacles.push(...[0.1, 0.3, 0.5, 0.7, 0.9].map((share) => [...along(link, share), 1]));

  const onMap = { coordinateSystem: "geo", silent: true };
  const box = { backgroundColor: theme.surface, borderColor: theme.line, borderWidth: 1, borderRadius: 6 };
  // Markers near an edge have the fewest choices for their labels, so they choose first.
  const offCentre = ({ name }) => Math.abs(points.get(name)[0] - size[0] / 2);
  const markers = regions.toSorted((a, b) => offCentre(b) - offCentre(a)).map(({ name, color, status }) => ({
    name,
    value: toDegrees(points.get(name)),
    label: {
      position: labelSide(points.get(name), [name.length * (isRoomy ? 4 : 3.2) + 12, isRoomy ? 22 : 10], radius + 6, obstacles, size),
      formatter: () => (isRoomy ? `{name|${name}}\n{dot|●} {status|${status}}` : `{dot|●} ${name}`),
      rich: {
        name: { color: theme.text, fontWeight: 600, fontSize: 13, lineHeight: 18 },
        dot: { color: STATUS_COLORS[color] },
        status: { color: theme.muted, lineHeight: 16 },
      },
    },
  }));
  const rings = regions.map(({ name, color, running, free }) => ({
    ...onMap,
    type: "pie",
    z: 5,
    center: toDegrees(points.get(name)),
    radius: [radius * 0.68, radius * 0.9],
    label: { position: "center", color: theme.text, fontWeight: 600, fontSize: radius * 0.3 + 8, formatter: () => `${running}` },
    data: [
      { value: free, itemStyle: { color: BLUE } },
      { value: Math.max(0, 1 - free), itemStyle: { color: color === "red" ? STATUS_COLORS.red : theme.line }, label: { show: false } },
    ],
  }));
  const linkEdges = [...pairs.values()].map(({ source, target }) => ({ source, target }));
  const length = (link) => Math.hypot(...along(link, 0).map((a, axis) => a - along(link, 1)[axis]));
  // A time does not fit between neighbours. Long links often run side by side, so theirs are staggered.
  const times = [...pairs.values()]
    .filter((link) => length(link) > 1.8 * gap)
    .map((link, i) => ({ name: link.text, value: toDegrees(along(link, length(link) > 7 * gap ? 0.4 + 0.1 * (i % 3) : 0.5)) }));
  const arrows = new Map(moves.filter(isOnMap).map((move) => [`${move.source} ${move.target}`, move]));
  const graph = { ...onMap, type: "graph", symbolSize: 2 * radius, nodeScaleRatio: 0 };
  const disc = { color: theme.surface, shadowBlur: 8, shadowColor: "#0003", shadowOffsetY: 2 };
  return {
    geo: {
      map: "land",
      silent: true,
      ...{ left: 0, right: 0, top: 0, bottom: 0 },
      boundingCoords: [toDegrees([0, 0]), toDegrees(size)],
      itemStyle: { areaColor: theme.land, borderColor: theme.coast, borderWidth: 0.6 },
    },
    series: [
      { ...onMap, type: "lines", z: 2, data: ties, symbol: ["none", "circle"], symbolSize: 5, lineStyle: { color: theme.muted, opacity: 0.7 } },
      { ...graph, z: 2, data: markers, edges: linkEdges, itemStyle: { opacity: 0 }, lineStyle: { color: BLUE, width: 1.2, opacity: 0.55, type: [4, 4] } },
      {
        ...graph,
        z: 3,
        data: markers,
        edges: [...arrows.values()],
        edgeSymbol: ["none", "arrow"],
        itemStyle: disc,
        lineStyle: { color: MOVE_COLOR, width: 2, opacity: 1, curveness: -0.45 },
        label: { ...box, show: true, distance: 6, color: theme.text, fontSize: 11, padding: isRoomy ? [4, 8] : [3, 4] },
      },
      {
        ...onMap,
        type: "scatter",
        z: 4,
        symbolSize: 0,
        data: isRoomy ? times : [],
        itemStyle: { opacity: 1 },
        label: { ...box, show: true, formatter: "{b}", color: theme.muted, fontSize: 11, padding: [3, 6] },
        labelLayout: { hideOverlap: true },
      },
      ...rings,
    ],
  };
}
