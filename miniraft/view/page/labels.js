// Finds room for the picture's labels: each beside a member, and over no member and no other label.

import { along, crosses, distance, middleOf, pairsOf, RIM, rifts, SUM } from "./ring.js";

/** @import { Place, Places, Point } from "./ring.js" */
/** @import { Side } from "./types.js" */
/** @typedef {{width: number, height: number}} Size */
/** @typedef {Point & Size} Box by its centre */

const GAP = 3;
const SUM_DISTANCES = [0, 15, 30, 45]; // a sum speaks of a whole side, so it may lie behind a member's card
const HEAL_BUTTON = { y: 14, width: 48, height: 28 }; // in the upper right corner
// Where a label may lie: the direction from its member, and how far it is moved sideways, in halves of its width.
const SPOTS = [
  ...[0, -0.5, 0.5, -1, 1].flatMap((shift) => [-1, 1].map((down) => ({ right: 0, down, shift }))),
  ...[0, -0.5, 0.5, -0.8, 0.8].flatMap((down) =>
    [-1, 1].map((way) => ({ right: way * Math.sqrt(1 - down ** 2), down, shift: way })),
  ),
];

/** @type {(box: Box, point: Point) => number} */
function gapTo(box, { x, y }) {
  const across = Math.max(0, Math.abs(box.x - x) - box.width / 2);
  const down = Math.max(0, Math.abs(box.y - y) - box.height / 2);
  return Math.sqrt(across * across + down * down); // much faster than Math.hypot
}

/** @type {(one: Box, other: Box) => number} */
export const overlap = (one, other) =>
  Math.max(
    0,
    Math.min(
      (one.width + other.width) / 2 + GAP - Math.abs(one.x - other.x),
      (one.height + other.height) / 2 + GAP - Math.abs(one.y - other.y),
    ),
  );

/** @type {(box: Box) => Point[]} */
const cornersOf = ({ x, y, width, height }) =>
  [-1, 1].flatMap((right) => [-1, 1].map((down) => ({ x: x + (right * width) / 2, y: y + (down * height) / 2 })));

/** @type {(value: number, length: number, most: number) => number} */
const inside = (value, length, most) => Math.max(length / 2 + 1, Math.min(most - length / 2 - 1, value));

/** Those that are placed first get the best room. */
export class Labels {
  /** @type {Box[]} */
  #taken = [];

  /**
   * @param {Places} places
   * @param {Side[]} sides
   * @param {Size} frame
   */
  constructor(places, sides, frame) {
    this.places = places;
    this.members = [...places.values()];
    this.frame = frame;
    if (sides.length) this.#taken.push({ ...HEAL_BUTTON, x: frame.width - HEAL_BUTTON.width / 2 });
    const groups = sides.length ? sides.map(({ members }) => this.#of(members)) : [this.members];
    this.onLines = [
      ...groups.flatMap(pairsOf).flatMap(([from, to]) => [0.35, 0.5, 0.65].map((part) => along(from, to, part))),
      ...rifts(places, sides).flatMap(([from, to]) => [0, 0.25, 0.5, 0.75].map((part) => along(from, to, part))),
    ];
    // The sides are also apart beyond the ends of the lines that are drawn.
    this.borders = rifts(places, sides).map(([from, to]) => [from, along(from, to, 10)]);
  }

  /**
   * Returns a box beside one of these members: straight above or below, away from the middle, if there is room.
   * @param {string[]} names
   * @param {Size} size
   * @param {number[]} [distances] from the member's rim, of the places to try
   * @param {(box: Box) => number} [costOf] what else speaks against a place
   * @returns {Box}
   */
  place(names, { width, height }, distances = [0], costOf = () => 0) {
    const [own, { frame }] = [this.#of(names), this];
    const [middle, centre] = [middleOf(own), { x: frame.width / 2, y: frame.height / 2 }];
    let best = { box: { ...centre, width, height }, cost: Infinity };
    for (const { x, y, size, away } of distances.flatMap((away) => own.map((place) => ({ ...place, away })))) {
      for (const { right, down, shift } of SPOTS) {
        const box = {
          x: inside(x + right * (size + RIM + away) + (shift * width) / 2, width, frame.width),
          y: inside(y + down * (size + RIM + away) + (Math.sign(down) * height) / 2, height, frame.height),
          width,
          height,
        };
        const liked = Math.abs(shift) * 400 + 30 * away + distance(box, middle) - 2.5 * distance(box, centre);
        const cost = liked < best.cost ? liked + this.#covers(box) + costOf(box) : Infinity;
        if (cost < best.cost) best = { box, cost };
      }
    }
    this.#taken.push(best.box);
    return best.box;
  }

  /**
   * A sum that reaches across the partition's line would seem to be of the other side.
   * @param {Side} side
   */
  sum({ members }) {
    const [member] = this.#of(members);
    /** @type {(point: Point) => boolean} */
    const isBeyond = (point) => this.borders.some(([from, to]) => crosses([member, point], [from, to]));
    return this.place(members, SUM, SUM_DISTANCES, (box) => (cornersOf(box).some(isBeyond) ? 6000 : 0));
  }

  /** @type {(names: string[]) => Place[]} */
  #of(names) {
    return names.flatMap((name) => this.places.get(name) ?? []);
  }

  /** @param {Box} box */
  #covers(box) {
    let cost = 0;
    for (const member of this.members) {
      const gap = gapTo(box, member) - member.size;
      cost += 150 * Math.max(0, RIM - 2 - gap) + (gap < 1 ? 20_000 - 2000 * gap : 0);
    }
    for (const other of this.#taken) cost += 3000 * overlap(box, other);
    for (const point of this.onLines) cost += gapTo(box, point) < 10 ? 500 : 0;
    return cost;
  }
}
