// The geometry of the picture, in pixels: where the members and the sides of a partition are.

/** @import { Side } from "./types.js" */
/** @typedef {{x: number, y: number}} Point */
/** @typedef {Point & {size: number}} Place the centre and radius of a member */
/** @typedef {Map<string, Place>} Places in the order of the ring */

export const RIM = 13; // around a member, for its timer
export const SUM = { width: 124, height: 24 };
const FLAT = { width: 700, ratio: 1.6 }; // the least of a picture that counts as wide

/**
 * Returns the sizes of the letters in a member with this radius. They shrink less than the member does.
 * @type {(size: number) => {role: number, term: number}}
 */
export const letterSizes = (size) => ({
  role: Math.max(11, Math.min(13, size * 0.3), size * 0.23),
  term: Math.max(9.5, Math.min(12, size * 0.28), size * 0.2),
});

/** @type {(one: Point, other: Point) => number} */
export const distance = (one, other) => Math.hypot(one.x - other.x, one.y - other.y);

/** @type {(from: Point, to: Point, part: number) => Point} */
export const along = (from, to, part) => ({ x: from.x + (to.x - from.x) * part, y: from.y + (to.y - from.y) * part });

/** @type {(points: Point[]) => Point} */
export const middleOf = (points) => ({
  x: points.reduce((sum, { x }) => sum + x, 0) / points.length,
  y: points.reduce((sum, { y }) => sum + y, 0) / points.length,
});

/** @type {(points: Point[]) => string} */
export const pathThrough = (points) => `M${points.map(({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L")}`;

/** @type {(sides: Side[], name: string) => number} */
const sideOf = (sides, name) => sides.findIndex((side) => side.members.includes(name));

/**
 * @template T
 * @param {T[]} items
 */
export function pairsOf(items) {
  return items.flatMap((one, index) => items.slice(index + 1).map((other) => /** @type {[T, T]} */ ([one, other])));
}

/**
 * Members keep their places on the ring, unless a side would be torn apart.
 * @param {string[]} names
 * @param {Side[]} sides
 */
function ringOrder(names, sides) {
  const borders = names.filter((name, index) => sideOf(sides, name) !== sideOf(sides, names.at(index - 1) ?? name));
  if (borders.length <= sides.length) return names;
  return [...names].sort((one, other) => sideOf(sides, one) - sideOf(sides, other));
}

/**
 * Places the members on a ring that fills the picture. The sides of a partition move apart.
 * @param {string[]} names
 * @param {Side[]} sides
 * @param {number} width
 * @param {number} height
 * @param {number} [free] the room to leave above and below
 * @returns {Places}
 */
export function layOut(names, sides, width, height, free = sides.length ? SUM.height : 0) {
  const order = ringOrder(names, sides);
  const count = order.length;
  // Four or five members fill a wide picture as a flat ring, whose labels find room at its sides and in its corners.
  const isFlat = (count === 4 || count === 5) && width >= FLAT.width && width >= FLAT.ratio * height;
  const share = count <= 3 || isFlat ? 0.128 : count <= 5 ? 0.188 - 0.018 * count : 0.58 / count;
  const size = Math.min(70, Math.min(width, height) * share);
  const first = -Math.PI / 2 - (count % 2 ? 0 : Math.PI / count);
  const ring = order.map((_, index) => {
    const angle = first + (2 * Math.PI * index) / count;
    return { x: Math.cos(angle), y: Math.sin(angle) };
  });
  const points = ring.map((point, index) => {
    const own = middleOf(ring.filter((_, other) => sideOf(sides, order[other]) === sideOf(sides, order[index])));
    return { x: point.x + 0.4 * own.x, y: point.y + 0.4 * own.y };
  });
  const [left, right, top, bottom] = [points.map(({ x }) => x), points.map(({ y }) => y)].flatMap((values) => [
    Math.min(...values),
    Math.max(...values),
  ]);
  const margin = size + RIM + 8;
  const wide = (width - 2 * margin) / Math.max(right - left, 1);
  // A narrow picture with many members has no room for a side's sum beside them, so it gets some below.
  const below = sides.length && count > 3 && width < 500 ? SUM.height + 6 : 0;
  const high = (height - 2 * margin - (isFlat ? 0 : 2 * free) - below) / Math.max(bottom - top, 1);
  const [scaleX, scaleY] = [Math.min(wide, (isFlat ? 2.6 : 1.6) * high, width / 3.2), Math.min(high, 1.2 * wide)];
  return new Map(
    points.map(({ x, y }, index) => [
      order[index],
      {
        x: width / 2 + (x - (left + right) / 2) * scaleX,
        y: (height - below) / 2 + (y - (top + bottom) / 2) * scaleY,
        size,
      },
    ]),
  );
}

/**
 * Returns the line between the rims of two members, shifted to its right by `aside`.
 * @param {Place} from
 * @param {Place} to
 * @param {number} aside
 * @returns {[Point, Point]}
 */
export function between(from, to, aside) {
  const length = distance(from, to) || 1;
  /** @type {(part: number) => Point} */
  const at = (part) => {
    const { x, y } = along(from, to, part);
    return { x: x - ((to.y - from.y) / length) * aside, y: y + ((to.x - from.x) / length) * aside };
  };
  return [at(Math.min(0.45, (from.size + RIM) / length)), at(Math.max(0.55, 1 - (to.size + RIM) / length))];
}

/**
 * Returns the lines that separate the sides: from one point through each gap in the ring.
 * @param {Places} places
 * @param {Side[]} sides
 * @returns {[Point, Point][]}
 */
export function rifts(places, sides) {
  const ring = [...places];
  const gaps = ring.flatMap(([name, place], index) => {
    const [nextName, next] = ring[(index + 1) % ring.length];
    return sideOf(sides, name) === sideOf(sides, nextName) ? [] : [between(place, next, -1)];
  });
  const openings = gaps.map(middleOf);
  const centre = middleOf(openings);
  return openings.map((opening) => [centre, along(centre, opening, 1 + 110 / (distance(centre, opening) || 1))]);
}

/** @type {(from: Point, to: Point, point: Point) => boolean} */
const isLeft = (from, to, point) => (to.x - from.x) * (point.y - from.y) > (to.y - from.y) * (point.x - from.x);

/** @type {(one: [Point, Point], other: [Point, Point]) => boolean} */
export const crosses = ([a, b], [from, to]) =>
  isLeft(a, b, from) !== isLeft(a, b, to) && isLeft(from, to, a) !== isLeft(from, to, b);

/**
 * Returns the links that a drawn line crosses.
 * @param {Point[]} line
 * @param {Places} places
 * @returns {[string, string][]}
 */
export function crossedLinks(line, places) {
  return pairsOf([...places])
    .filter(([[, a], [, b]]) => {
      const crossings = line.slice(1).filter((to, index) => crosses([a, b], [line[index], to]));
      return crossings.length % 2 === 1; // a loop around two members does not cut the link between them
    })
    .map(([[one], [other]]) => [one, other]);
}
