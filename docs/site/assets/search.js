// Indexes the sections of all pages, and ranks them for a query.
import MiniSearch from "minisearch/index.js";
import { stemmer } from "stemmer/index.js";

const stopWords = new Set(
  `a am an and any are as at be by can could did do does for from has have how i if in into is it its me must my need of on or
  our s should so t that the their there this to up was we what when where which who why will with would you your`.split(/\s+/),
);

// Each word is indexed as the first one of its group.
const synonyms = new Map(
  [
    ["large", "big", "largest", "biggest"],
    ["max", "maximum"],
    ["keep", "kept"],
    ["lose", "lost", "loss"],
    ["certificate", "cert"],
    ["configuration", "config"],
    ["authentication", "auth"],
    ["deploy", "setup"],
    ["tls", "ssl"],
    ["kubernetes", "k8s"],
    ["postgresql", "postgres"],
  ].flatMap((group) => group.map((word) => [stemmer(word), stemmer(group[0])])),
);

// A query with one of these spellings looks up a name, such as storage.sync, max_size, --data or SendMessage.
const namePattern = /\w[._/]\w|--\w|[a-z]{2}[A-Z][a-z]/;

// pageWeight ranks the guides above the reference, unless the query looks up a name.
function pageWeight(url, query) {
  const isReference = /^(reference|source)\//.test(url);
  return isReference && !namePattern.test(query) ? 0.6 : 1;
}

export const wordPattern = /([\p{L}\p{N}]+)/gu;

// tokenize returns the words of a text. It also returns each compound name as a whole, so that max_message_size,
// --max-message-size and queues.jobs.max_message_size match each other better than they match the three words.
function tokenize(text) {
  text = text.replace(/\b(back up|fail over|set up|log in)\b/gi, (verb) => verb.replace(" ", ""));
  const compounds = text.match(/\b[a-z0-9]+([_-][a-z0-9]+)+/gi) ?? [];
  const keys = text.match(/\b\w+(\.\w+)+/g) ?? [];
  return [...(text.match(wordPattern) ?? []), ...compounds.map((name) => name.replaceAll("-", "_")), ...keys];
}

const knownTerms = new Map();

// toTerm returns the form in which a word is indexed, or null for a stop word.
export function toTerm(word) {
  if (!knownTerms.has(word)) {
    const stem = stemmer(word);
    knownTerms.set(word, stopWords.has(word.toLowerCase()) ? null : (synonyms.get(stem) ?? stem));
  }
  return knownTerms.get(word);
}

const textOf = (element) => element.textContent.replace(/\s+/g, " ").trim();

// splitPage returns a page's sections. A passage is a paragraph, a code block, a list item or a table row.
// A label is bold text, or the first cell of a row, which is where a reference defines a key or a metric.
function splitPage({ url, title, html }) {
  const sections = [{ url, page: "", heading: title, passages: [], labels: [] }];
  for (const block of new DOMParser().parseFromString(html, "text/html").body.children) {
    if (block.matches("h2, h3, h4")) {
      sections.push({ url: `${url}#${block.id}`, page: title, heading: textOf(block), passages: [], labels: [] });
    } else if (!block.matches("h1, .mermaid")) {
      const passages = block.matches("table, ul, ol") ? block.querySelectorAll("tr, :scope > li") : [block];
      sections.at(-1).passages.push(...Array.from(passages, textOf));
      sections.at(-1).labels.push(...Array.from(block.querySelectorAll("strong, td:first-child"), textOf));
    }
  }
  return sections;
}

// bestPassage returns the first passage that contains the most terms.
function bestPassage(passages, terms) {
  const counts = passages.map((passage) => {
    const present = new Set(tokenize(passage).map(toTerm));
    return terms.filter((term) => present.has(term)).length;
  });
  return passages[counts.indexOf(Math.max(...counts))] ?? "";
}

const phraseOf = (text) => ` ${tokenize(text).map(toTerm).filter(Boolean).join(" ")} `;

// phraseBoost favors a section that has the query's words next to each other, most of all as its heading or as a label.
function phraseBoost({ heading, labels, passages }, phrase) {
  const isName = (text) => phraseOf(text) === phrase;
  if (!phrase.trim().includes(" ")) {
    return [heading, ...labels].some(isName) ? 1.1 : 1;
  }
  if ([heading, ...labels].some(isName)) {
    return 3;
  }
  if (phraseOf(heading).includes(phrase)) {
    return 2;
  }
  return passages.some((passage) => phraseOf(passage).includes(phrase)) ? 1.5 : 1;
}

// countLinks returns the number of pages that link to each URL.
function countLinks(pages) {
  const counts = new Map();
  for (const url of pages.flatMap(({ html }) => [...new Set(html.match(/(?<=href="\/)[^"]+/g))])) {
    counts.set(url, (counts.get(url) ?? 0) + 1);
  }
  return counts;
}

// createSearch returns a function that finds the best sections for a query.
export function createSearch(pages) {
  const sections = pages.flatMap(splitPage);
  const links = countLinks(pages);
  const index = new MiniSearch({ fields: ["heading", "page", "labels", "passages"], tokenize, processTerm: toTerm });
  index.addAll(sections.map((section, id) => ({ id, ...section })));

  // Only a word that almost no section contains is completed or corrected.
  const isRare = (term) => index.search(term, { tokenize: (t) => [t], processTerm: (t) => t }).length < 2;
  const options = (query) => ({
    boost: { heading: 2.2, page: 0.7, labels: 0.6 },
    // The section that other pages link to is usually the main one on its subject.
    boostDocument(id) {
      const { url } = sections[id];
      return pageWeight(url, query) * (1 + 0.3 * Math.log1p(links.get(url) ?? 0));
    },
    prefix: isRare,
    fuzzy: (term) => isRare(term) && 0.25,
  });
  return (query) =>
    index
      .search(query, options(query))
      .slice(0, 60)
      .map(({ id, terms, score }) => ({ ...sections[id], terms, score: score * phraseBoost(sections[id], phraseOf(query)) }))
      .sort((a, b) => b.score - a.score)
      .slice(0, 20)
      .map((result) => ({ ...result, passage: bestPassage(result.passages, result.terms) }));
}
