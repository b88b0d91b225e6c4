// Indexes the sections of all pages, and ranks them for a query.
import MiniSearch from "minisearch/index.js";
import { stemmer } from "stemmer/index.js";
import { keywords } from "./keywords.js";

const stopWords = new Set(
  `a about actually after also am an and any are as at be been being but by can could did do does doesn don each even
  for from get gets getting give got happen happens has have how i if in into is isn it its just know like make me
  must my need of on or our please possible really s should so some still t tell than that the their them there they
  this though to up use using via want was we what when where which while why with won work would you your`.split(/\s+/),
);

// Each word or phrase is indexed as the first word of its group.
const synonymGroups = `
  acknowledge, ack
  alias, aliases
  address, ip
  alert, alarm
  all, everything
  anonymous, unauthenticated
  authentication, auth
  aws, amazon
  backlog, piling up, pile up, lag, falling behind, falls behind
  backup, back up, snapshot
  body, payload
  certificate, cert, x509
  changelog, release notes
  cli, command line
  compare, comparison, versus, vs
  configuration, config
  console, ui, gui, web interface
  corrupt, damage
  consumer, worker
  datacenter, data center, data centers
  deduplication, dedup, dedupe
  delete, remove
  depth, queue length, message count
  disable, turn off, switch off
  disconnect, kick
  dlq, dead letter, dead letters
  dotnet, csharp
  downgrade, roll back, go back
  duplicate, twice
  enable, turn on
  environment, env
  expire, expiry, expiration
  failover, fail over
  fail, failure, die, dies, died
  fanout, fan out, broadcast
  forgotten, forgot
  go, golang
  ha, high availability, highly available
  hostname, host name
  javascript, nodejs, node.js, js, typescript
  keep, kept
  keepalive, keep alive
  kubernetes, k8s, eks, gke, openshift
  large, big, largest, biggest, larger, bigger, huge
  leak, compromised, stolen
  login, log in, sign in
  lose, lost, loss
  machine, computer
  macos, mac
  max, maximum, longest, highest
  memory, ram, oom, oomkilled
  missing, disappear, vanish
  openapi, swagger
  number, how many
  other, another
  peek, browse, inspect, view, look at
  permission, acl, authorization, access control
  postgresql, postgres
  primary, leader, master
  raise, increase
  redrive, reprocess
  restart, reboot
  retry, redeliver, redelivery, requeue
  role, rbac
  send, sent
  setup, set up
  several, multiple, multi
  standby, slave, replica
  subscription, subscriber
  tenant, tenancy, multitenancy
  tls, ssl
  ttl, time to live
  tutorial, quickstart, quick start, getting started, get started, hello world
  unacknowledged, unacked
  unsupported, not supported, not implemented
  variable, var
  websocket, ws, wss`
  .trim()
  .split(/\n\s*/)
  .map((line) => line.split(", "));

const joinWords = (phrase) => phrase.replace(/[ .-]/g, "");
const synonyms = new Map(synonymGroups.flatMap((group) => group.map((s) => [stemmer(joinWords(s)), stemmer(group[0])])));
const phrases = synonymGroups.flat().filter((s) => s !== joinWords(s));
const phrasePattern = phrases.join("|").replace(/[ .]/g, "[ .-]");

// A query with one of these spellings looks up a name, such as storage.sync, max_size, --data or SendMessage.
const namePattern = /\w[._/]\w|--\w|[a-z]{2}[A-Z][a-z]/;

// pageWeight ranks the guides above the reference, unless the query looks up a name.
function pageWeight(url, query) {
  const isReference = /^(reference|source|operate\/runbook)\b/.test(url);
  return isReference && !namePattern.test(query) ? 0.75 : 1;
}

const subjectPattern = /\b(sqs|sns|mqtt|stomp|amqp|jms|activemq|rabbitmq|mosquitto|elasticmq|localstack|kubernetes|docker|bridge|shard|plugin)/gi;
const subjectsOf = (text) => termsOf(text.match(subjectPattern)?.join(" ") ?? "");

// subjectWeight favors a section about the protocol or product that the query names. If the query does not name it,
// the general guides come first.
function subjectWeight({ url, page, heading }, terms) {
  const subjects = subjectsOf(`${page} ${heading}`);
  if (subjects.some((subject) => terms.includes(subject))) {
    return 1.2;
  }
  return /^(advanced|migrate|deploy\/kubernetes)\b/.test(url) ? 0.8 : 1;
}

// A phrase that has a synonym counts as one word.
export const wordPattern = new RegExp(`(\\b(?:${phrasePattern})\\b|\\d+|[\\p{L}\\p{N}]+)`, "giu");

// tokenize returns the words of a text. It also returns each compound name as a whole, so that max_message_size,
// --max-message-size and queues.jobs.max_message_size match each other better than they match the three words.
function tokenize(text) {
  const words = text.replace(/\B\.net\b|\bc#/gi, "dotnet").match(wordPattern) ?? [];
  const compounds = text.match(/\b[a-z0-9]+([_-][a-z0-9]+)+/gi) ?? [];
  const keys = text.match(/\b\w+(\.\w+)+/g) ?? [];
  return [...words, ...compounds.map((name) => name.replaceAll("-", "_")), ...keys];
}

// splitNames returns the words inside a text's names, so that "no primary" finds LeaseMQNoPrimary.
function splitNames(text) {
  const names = text.replace(/\b\w+MQ|LocalStack|OpenWire|WebSocket|JavaScript/g, "").match(/\b\w+[a-z][A-Z][a-z]\w*/g) ?? [];
  return names.map((name) => name.replace(/(?=[A-Z][a-z])/g, " ")).join("\n");
}

const knownTerms = new Map();

// toTerm returns the form in which a word is indexed, or null for a stop word.
export function toTerm(word) {
  if (!knownTerms.has(word)) {
    const stem = stemmer(joinWords(word));
    knownTerms.set(word, stopWords.has(word.toLowerCase()) ? null : (synonyms.get(stem) ?? stem));
  }
  return knownTerms.get(word);
}

const textOf = (element) => element.textContent.replace(/\s+/g, " ").trim();

// splitPage returns a page's sections. A passage is a paragraph, a code block, a list item or a table row.
// A label is bold text, or the first cell of a row, which is where a reference defines a key or a metric.
// A code block is labeled with its language.
function splitPage({ url, title, html }) {
  const sections = [{ url, page: "", heading: title, passages: [], labels: [] }];
  for (const block of new DOMParser().parseFromString(html, "text/html").body.children) {
    if (block.matches("h2, h3, h4")) {
      sections.push({ url: `${url}#${block.id}`, page: title, heading: textOf(block), passages: [], labels: [] });
    } else if (!block.matches("h1, .mermaid")) {
      const passages = block.matches("table, ul, ol") ? block.querySelectorAll("tr, :scope > li") : [block];
      sections.at(-1).passages.push(...Array.from(passages, textOf));
      sections.at(-1).labels.push(...Array.from(block.querySelectorAll("strong, td:first-child"), textOf));
      sections.at(-1).labels.push(...Array.from(block.querySelectorAll("code[data-lang]"), (code) => `${code.dataset.lang} example`));
    }
  }
  return sections;
}

const termsOf = (text) => tokenize(text).map(toTerm).filter(Boolean);
const keywordsOf = (url) => keywords[`docs/${url.replace(".html", ".md")}`] ?? "";
const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);
const pairsOf = (terms) => terms.slice(1).map((term, i) => `${terms[i]} ${term}`);

// share returns the fraction of the wanted items, by weight, that are present.
function share(wanted, present, weight = () => 1) {
  const found = wanted.filter((item) => present.includes(item));
  return sum(found.map(weight)) / sum(wanted.map(weight)) || 0;
}

// assess finds a section's best passage. Its boost favors a section that has the query's terms in one passage, that has
// them next to each other, and whose heading says little else.
function assess({ url, page, heading, passages }, terms, rarity) {
  const title = termsOf(`${page} ${heading} ${keywordsOf(url)}`);
  const texts = passages.map(termsOf);
  const shares = texts.map((text) => share(terms, text, rarity));
  const together = Math.max(0, ...texts.map((text) => share(terms, [...title, ...text], rarity)));
  const adjacent = share(pairsOf(terms), [title, ...texts].flatMap(pairsOf));
  const onTopic = share(termsOf(heading), terms, rarity);
  return {
    passage: passages[shares.indexOf(Math.max(...shares))] ?? "",
    boost: 1 + 1.5 * together ** 2 + 0.4 * adjacent + 0.4 * onTopic,
  };
}

// linkTexts returns the texts of the links to each URL. They describe a section in other words than its own.
function linkTexts(pages) {
  const texts = new Map();
  for (const [, url, text] of pages.flatMap(({ html }) => [...html.matchAll(/href="\/([^"]+)">([^<]+)/g)])) {
    texts.set(url, (texts.get(url) ?? new Set()).add(text));
  }
  return texts;
}

// createSearch returns a function that finds the best sections for a query.
export function createSearch(pages) {
  const sections = pages.flatMap(splitPage);
  const links = linkTexts(pages);

  // Titles are repeated in a single field. In a field of their own, even common words would count as rare.
  const index = new MiniSearch({ fields: ["text"], tokenize, processTerm: toTerm });
  const sectionCounts = new Map();
  sections.forEach(({ url, page, heading, labels, passages }, id) => {
    const titles = `${heading}\n`.repeat(4) + `${page}\n${keywordsOf(url)}\n`.repeat(2);
    const content = [titles, ...labels, ...passages, ...(links.get(url) ?? [])].join("\n");
    const text = `${content}\n${splitNames(content)}`;
    index.add({ id, text });
    new Set(termsOf(text)).forEach((term) => sectionCounts.set(term, (sectionCounts.get(term) ?? 0) + 1));
  });
  const rarity = (term) => Math.log(sections.length / (sectionCounts.get(term) ?? 1));

  // Only a word that no section contains is completed or corrected.
  const isUnknown = (term) => !sectionCounts.has(term);
  const options = {
    bm25: { k: 1.6, b: 0.55, d: 0 },
    prefix: isUnknown,
    fuzzy: (term) => isUnknown(term) && term.length > 4 && 0.25,
  };

  function rank(query, { id, terms, queryTerms, score }) {
    const section = sections[id];
    const { passage, boost } = assess(section, [...new Set([...termsOf(query), ...terms])], rarity);
    // MiniSearch multiplies by the number of matched terms, which lets common words outweigh the one that matters.
    const relevance = score / queryTerms.length;
    // The section that other pages link to is usually the main one on its subject.
    const popularity = 1 + 0.1 * Math.log1p(links.get(section.url)?.size ?? 0);
    const weight = pageWeight(section.url, query) * subjectWeight(section, terms);
    return { ...section, terms, passage, score: relevance * boost * popularity * weight };
  }

  return (query) =>
    index
      .search(query, options)
      .slice(0, 80)
      .map((match) => rank(query, match))
      .sort((a, b) => b.score - a.score)
      .slice(0, 20);
}
