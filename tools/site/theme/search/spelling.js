// Mends a query's unfinished and misspelled words. A word that the manual has is never changed.
//
// MiniSearch's options `prefix` and `fuzzy` cannot do this on the index itself, which has only stems and main terms:
// "transactio" is no prefix of "transact", and "dokcer" is nowhere near "contain". So we look in the manual's words.
import MiniSearch from "../assets/minisearch/index.js";
import { FILLERS } from "./terms.js";

const SHORTEST_MENDED = 4; // shorter words are one letter away from too many others
const SHORTEST_WITH_TWO_MISTAKES = 7;
const WHOLE_WORD = /[\p{L}\p{N}'’]+/gu;

function lettersOf(word) {
  return [...word].sort().join("");
}

/**
 * Return a function that mends a query. `words` are the manual's words, the most frequent first. `isKnown` also accepts
 * their synonyms and other forms, such as a plural that the manual never uses.
 */
export function prepareSpelling(words, isKnown) {
  const dictionary = new MiniSearch({ fields: ["word"] });
  dictionary.addAll(words.map((word, id) => ({ id, word })));

  function wordsNear(word, distance) {
    const ids = dictionary.search(word, { fuzzy: distance }).map(({ id }) => id);
    return ids.sort((one, other) => one - other).map((id) => words[id]);
  }

  function corrected(word) {
    if (word.length < SHORTEST_MENDED || /[^a-z]/.test(word)) return undefined;
    const twoEditsAway = wordsNear(word, 2);
    // Swapped letters, as in "gruop", are one mistake, but count as two edits.
    const swapped = twoEditsAway.find((other) => lettersOf(other) === lettersOf(word));
    return swapped ?? wordsNear(word, 1)[0] ?? (word.length >= SHORTEST_WITH_TWO_MISTAKES ? twoEditsAway[0] : undefined);
  }

  return (query) =>
    query.replace(WHOLE_WORD, (typed, start) => {
      const word = typed.toLowerCase();
      if (FILLERS.has(word) || words.includes(word)) return typed;
      const isLast = start + typed.length === query.length;
      const completed = isLast ? words.find((other) => other.startsWith(word)) : undefined;
      return completed ?? (isKnown(word) ? typed : (corrected(word) ?? typed));
    });
}
