// Ranks the manual's sections for a question, with MiniSearch's BM25. A section need not have every word.
import MiniSearch from "../assets/minisearch/index.js";
import { stemmer } from "../assets/stemmer/index.js";

const FILLERS = new Set(
  "a an and are at be by can do does for from how i in is it me my of on or our s should the to we what why with you your".split(" "),
);

// The manual's own word comes first, followed by others that readers use for the same thing.
const SYNONYMS = [
  "record message event",
  "delete remove purge",
  "tls ssl https",
  "login authentication",
  "acl permission authorization",
  "setting configuration config",
  "queue task",
  "console ui dashboard gui",
  "command cli terminal",
  "container docker podman",
  "broker server",
  "performance fast speed throughput",
  "twice duplicate",
  "rewind reprocess",
  "stop shutdown",
  "large big",
];
const MAIN_TERMS = new Map(
  SYNONYMS.map((line) => line.split(" ").map(stemmer)).flatMap((terms) => terms.map((term) => [term, terms[0]])),
);

const WORD = /[\p{L}\p{N}]+/gu;
const LAST_WORD = /[\p{L}\p{N}]+$/u;

/** Return the terms of a text, and each pair of neighbours, so that "add partitions" prefers that very phrase. */
function termsOf(text) {
  const words = text.toLowerCase().replace(/\b(back|set|log) (up|in)\b/g, "$1$2").match(WORD) ?? [];
  const terms = words.filter((word) => !FILLERS.has(word)).map(stemmer).map((stem) => MAIN_TERMS.get(stem) ?? stem);
  return [...terms.slice(1).map((term, number) => `+${terms[number]}+${term}`), ...terms];
}

/** Return the words of the sections, the most frequent first. */
function wordsOf(sections) {
  const counts = new Map();
  for (const { title, text } of sections) {
    for (const word of `${title} ${text}`.toLowerCase().match(WORD) ?? []) counts.set(word, (counts.get(word) ?? 0) + 1);
  }
  return [...counts.keys()].sort((one, other) => counts.get(other) - counts.get(one));
}

/**
 * Complete the query's last word, unless it is one of `words` already. MiniSearch's search by prefix is not enough,
 * because the index has only stems and main terms: "transactio" is no prefix of "transact", nor "dock" of "contain".
 */
function completed(query, words) {
  return query.toLowerCase().replace(LAST_WORD, (start) => {
    if (FILLERS.has(start) || words.includes(start)) return start;
    return words.find((word) => word.startsWith(start)) ?? start;
  });
}

/** Return a function that finds the best section of each page for a query, best first. */
export async function prepareSearch(sections) {
  const index = new MiniSearch({ fields: ["title", "links", "page", "text"], tokenize: termsOf });
  await index.addAllAsync(sections.map((section, id) => ({ id, ...section })), { chunkSize: 200 });
  const words = wordsOf(sections);

  return (query) => {
    const name = query.trim().toLowerCase();
    const isName = /[._]|[a-z][A-Z]/.test(query.trim());
    const hasName = (section) => isName && section.title.toLowerCase() === name;
    const results = index.search(completed(query, words), {
      boost: { title: 2, links: 2 },
      boostDocument: (id) => (hasName(sections[id]) ? 100 : sections[id].weight),
      prefix: (term, number, terms) => number === terms.length - 1, // the last word may be unfinished
    });
    const bestOfPage = new Map();
    for (const { id } of results) {
      const page = sections[id].location.split("#")[0];
      if (!bestOfPage.has(page)) bestOfPage.set(page, sections[id]);
    }
    return [...bestOfPage.values()];
  };
}
