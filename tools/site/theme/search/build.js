// Builds the search's index, once for the whole site. Node.js runs it, with the sections as JSON on standard input.
import { json } from "node:stream/consumers";
import MiniSearch from "../assets/minisearch/index.js";
import { INDEX_OPTIONS, wordsOf } from "./terms.js";

const PREVIEW_CHARACTERS = 160;

function previewOf(text) {
  return text.length > PREVIEW_CHARACTERS ? `${text.slice(0, PREVIEW_CHARACTERS)}…` : text;
}

/** Return the words of the sections, the most frequent first. */
function vocabularyOf(sections) {
  const counts = new Map();
  for (const { title, links, text } of sections) {
    for (const word of wordsOf(`${title} ${links} ${text}`)) counts.set(word, (counts.get(word) ?? 0) + 1);
  }
  return [...counts.keys()].sort((one, other) => counts.get(other) - counts.get(one));
}

const sections = await json(process.stdin);
const index = new MiniSearch(INDEX_OPTIONS);
index.addAll(sections.map((section, id) => ({ id, ...section, preview: previewOf(section.text) })));
process.stdout.write(JSON.stringify({ index, words: vocabularyOf(sections) }));
