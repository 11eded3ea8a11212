// Keeps users' text from changing the words around it. Keys, values and names may hold any character.

// Controls, marks that change the direction of writing, and characters without width. Joiners stay: emoji need them.
const INVISIBLE = /(?![\n\t])[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\u200b\u2060\ufeff]/gu;
// The blocks of the scripts that are written from right to left.
const RIGHT_TO_LEFT = /([\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]+)/u;

/**
 * Spells out invisible characters, such as \u202e, which would reverse the rest of the line.
 * @param {string} text
 */
export function visible(text) {
  return text.replace(INVISIBLE, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/**
 * Returns a text as children for an HTML element. Each word from right to left is isolated, or it would change
 * places with the numbers and words beside it.
 * @param {string} text
 * @returns {(string | HTMLElement)[]}
 */
export function isolated(text) {
  return visible(text)
    .split(RIGHT_TO_LEFT)
    .map((part, index) => (index % 2 ? Object.assign(document.createElement("bdi"), { textContent: part }) : part))
    .filter(Boolean);
}

/**
 * Quotes a word that has invisible characters for bash and zsh, so that the line that is shown can be pasted.
 * @param {string} word
 */
export function quoteInvisible(word) {
  /** @param {string} character */
  const bytes = (character) =>
    Array.from(new TextEncoder().encode(character), (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  return `$'${word.replace(/['\\]/g, "\\$&").replace(INVISIBLE, bytes)}'`;
}
