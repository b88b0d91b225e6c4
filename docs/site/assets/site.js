// Drives the search box and the sidebar.
import { createSearch, toTerm, wordPattern } from "./search.js";

const form = document.querySelector("header form");
const input = form.querySelector("input");
const results = form.querySelector("#results");
const status = results.querySelector("[role=status]");
const dataURL = document.querySelector("#search-data").href;

function element(tag, properties, ...children) {
  const e = Object.assign(document.createElement(tag), properties);
  e.append(...children);
  return e;
}

async function loadSearch() {
  status.textContent = "Loading…";
  await new Promise((onload, onerror) => document.head.append(element("script", { src: dataURL, onload, onerror })));
  return createSearch(window.searchPages);
}

// excerpt returns the text around the first match, with all matches marked.
function excerpt(passage, terms) {
  const parts = passage.split(wordPattern); // words alternate with the text between them
  const matches = (part) => terms.includes(toTerm(part));
  const start = Math.max(0, parts.findIndex(matches) - 24);
  const end = start + 72;
  const shown = parts.slice(start, end).map((part) => (matches(part) ? element("mark", {}, part) : part));
  return element("p", {}, start > 0 ? "…" : "", ...shown, end < parts.length ? "…" : "");
}

function resultItem({ url, page, heading, passage, terms }) {
  const title = element("strong", {}, page ? `${page} › ${heading}` : heading);
  return element("li", {}, element("a", { href: new URL(url, dataURL) }, title, excerpt(passage, terms)));
}

let loading;

async function showResults() {
  results.hidden = input.value.trim() === "";
  loading ??= loadSearch();
  const search = await loading.catch(() => null);
  if (!search) {
    loading = null;
    status.textContent = "The search index could not be loaded.";
    return;
  }
  const found = search(input.value);
  status.textContent = `${found.length > 0 ? "Results" : "No results"} for "${input.value}"`;
  results.querySelector("ol").replaceChildren(...found.map(resultItem));
}

input.addEventListener("focus", showResults);
input.addEventListener("input", showResults);
form.addEventListener("submit", async (event) => {
  event.preventDefault();
  await showResults();
  results.querySelector("a")?.click();
});
form.addEventListener("keydown", (event) => {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) {
    event.preventDefault();
    const stops = [input, ...results.querySelectorAll("a")];
    stops[stops.indexOf(event.target) + step]?.focus();
  }
});
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") {
    results.hidden = true;
  } else if (event.key === "/" && event.target !== input) {
    event.preventDefault();
    input.focus();
  }
});
document.addEventListener("click", (event) => {
  results.hidden ||= event.target !== input;
});

const sidebar = document.querySelector("#sidebar");
sidebar.scrollTop = (sidebar.querySelector("[aria-current]")?.offsetTop ?? 0) - sidebar.clientHeight / 2;
