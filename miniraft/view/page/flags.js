// Places the names of the elected leaders above the timeline.

/**
 * Returns where the words of each flag begin, or null where they have no room. Later flags come first: an earlier
 * leader's name at the end of the timeline would be read as that of the present one.
 * @type {(flags: {x: number, words: string}[], end: number) => (number | null)[]}
 */
export function placeFlagWords(flags, end) {
  let taken = end;
  const lefts = [];
  for (const { x, words } of [...flags].reverse()) {
    const long = words.length * 7.6 + 6;
    const left = Math.min(x + 4, end - long);
    const hasRoom = left <= taken - long;
    if (hasRoom) taken = left;
    lefts.unshift(hasRoom ? left : null);
  }
  return lefts;
}
