// Turns a text into the terms of the search's index. Sections and queries go through the same steps.
import { stemmer } from "../assets/stemmer/index.js";

export const FILLERS = new Set(
  "a an and are at be by can do does for from how i in is it me my of on or our s should the to vs we what why with you your".split(" "),
);

// The manual's own word comes first, followed by others that readers use for the same thing.
const SYNONYMS = [
  "record message event",
  "delete remove purge clear",
  "tls ssl https",
  "certificate cert",
  "login authentication auth",
  "acl permission authorization",
  "setting configuration config",
  "queue task",
  "console ui dashboard gui",
  "command cli terminal",
  "container docker podman",
  "kubernetes k8s helm",
  "postgresql postgres",
  "javascript nodejs typescript js",
  "go golang",
  "broker server",
  "performance fast speed throughput",
  "twice duplicate",
  "rewind reprocess",
  "stop shutdown",
  "large big",
  "bad poison",
  "concurrency parallel",
  "sync synchronous",
  "time timestamp",
  "delay schedule postpone",
  "roll downgrade rollback",
];
const MAIN_TERMS = new Map(
  SYNONYMS.map((line) => line.split(" ").map(stemmer)).flatMap((terms) => terms.map((term) => [term, terms[0]])),
);

const WORD = /[\p{L}\p{N}]+/gu;
// An option, or a word with a dot, an underscore or a capital inside.
const NAME = /--[a-z][\w-]*|\b[A-Za-z][A-Za-z\d]*(?:[._][A-Za-z\d]+)+|\b[A-Za-z]+[a-z][A-Z]\w*/g;

export function wordsOf(text) {
  return text.toLowerCase().match(WORD) ?? [];
}

export function termOf(word) {
  const stem = stemmer(word);
  return MAIN_TERMS.get(stem) ?? stem;
}

/** Return a term for each word that is no filler. */
export function termsOf(text) {
  const plain = text.replace(/\b(back|set|log) (up|in)\b/gi, "$1$2").replace(/\b(\w+n['’]t|cannot)\b/gi, "not");
  return wordsOf(plain).filter((word) => !FILLERS.has(word)).map(termOf);
}

/** Return a term for each pair of neighbours, so that "add partitions" prefers that very phrase. */
export function pairsOf(terms) {
  return terms.slice(1).map((term, number) => `+${terms[number]}+${term}`);
}

/** Return a term for each whole name, such as `--from` or `GroupSettings`. `linger.ms` and `linger_ms` are the same. */
export function namesOf(text) {
  return (text.match(NAME) ?? []).map((name) => `=${name.toLowerCase().replaceAll("_", ".")}`);
}

export const isPair = (term) => term.startsWith("+");
export const isName = (term) => term.startsWith("=");

const phrases = (text) => pairsOf(termsOf(text));
const everything = (text) => [...termsOf(text), ...namesOf(text), ...phrases(text)];

// What the index takes from each field; search.py describes them.
const TERMS_OF_FIELD = {
  title: everything,
  above: everything,
  links: everything,
  defined: namesOf,
  quoted: phrases,
  text: everything,
};

export const INDEX_OPTIONS = {
  fields: Object.keys(TERMS_OF_FIELD),
  storeFields: ["location", "page", "title", "preview", "weight"],
  tokenize: (text, field) => TERMS_OF_FIELD[field](text),
};
