// Ranks the manual's sections for a question, with MiniSearch's BM25. A section need not have every word.
import MiniSearch from "../assets/minisearch/index.js";
import { prepareSpelling } from "./spelling.js";
import { INDEX_OPTIONS, isName, isPair, namesOf, pairsOf, termOf, termsOf } from "./terms.js";

// In "get compression working", only the noun says what the reader is looking for.
const COMMON_VERBS = new Set(
  termsOf("use get make set run check see show find want need work have try turn enable handle give change"),
);
const FIELD_BOOSTS = { title: 2, defined: 2, quoted: 2 };
const WEIGHT_OF_DEFINITION = 2; // a guide has 1; see search.py
const IGNORE_LENGTH = { k: 1.2, b: 0, d: 0.5 }; // MiniSearch's parameters of BM25, but for `b`

function worthOf(term) {
  if (isName(term)) return 2;
  if (isPair(term)) return 0.5;
  return COMMON_VERBS.has(term) ? 0.3 : 1;
}

function scoreOf(result, names) {
  // MiniSearch multiplies a score by the number of terms that match, so two common verbs would beat the word that matters.
  const worth = result.queryTerms.reduce((sum, term) => sum + worthOf(term), 0);
  const relevance = (result.score / result.queryTerms.length) * worth;
  const isDefinition = names.some((name) => result.match[name]?.includes("defined"));
  return relevance * (isDefinition ? WEIGHT_OF_DEFINITION : result.weight);
}

/**
 * Return a function that searches the index which build.js has written. That function returns the best section of each
 * page, best first, and the query with its spelling mended.
 */
export function prepareSearch(built) {
  const searchOptions = { tokenize: (term) => [term], boost: FIELD_BOOSTS, boostTerm: worthOf };
  const index = MiniSearch.loadJS(built.index, { ...INDEX_OPTIONS, searchOptions });
  const mend = prepareSpelling(built.words, (word) => index.search(termOf(word)).length > 0);

  return (typed) => {
    const query = mend(typed);
    const terms = termsOf(query);
    const names = namesOf(query);
    const results = index.search({
      queries: [
        ...new Set([...terms, ...pairsOf(terms)]),
        { queries: names, bm25: IGNORE_LENGTH }, // or the command with the fewest options would win for `--from`
      ],
    });
    const ranked = results.map((result) => ({ ...result, score: scoreOf(result, names) }));
    ranked.sort((one, other) => other.score - one.score);
    const pages = Map.groupBy(ranked, ({ location }) => location.split("#")[0]);
    return { query, sections: [...pages.values()].map(([best]) => best) };
  };
}
