// The layout of the console, and the routing from URLs to pages.

import { brokerPage, brokersPage } from "./brokers.js";
import { clientsPage } from "./clients.js";
import { docsPage } from "./docs.js";
import { button, fill, h, tabs, title } from "./dom.js";
import { groupPage, groupsPage } from "./groups.js";
import { overviewPage } from "./overview.js";
import { schemasPage, subjectPage } from "./schemas.js";
import { topicPage, topicsPage } from "./topics.js";

/**
 * A page receives a signal that aborts when the user leaves it, and the remaining parts of its URL.
 * @typedef {(left: AbortSignal, ...names: string[]) => Node[]} Page
 */

/** @type {[section: string, name: string, all: Page, one?: Page][]} */
const SECTIONS = [
  ["", "Overview", overviewPage],
  ["topics", "Topics", topicsPage, topicPage],
  ["groups", "Groups", groupsPage, groupPage],
  ["schemas", "Schemas", schemasPage, subjectPage],
  ["brokers", "Brokers", brokersPage, brokerPage],
  ["clients", "Clients", clientsPage],
  ["docs", "API", docsPage],
];

const nav = h("nav", { ariaLabel: "Sections" });
const main = h("main");
let visit = new AbortController();

/** @returns {string[]} */
function address() {
  const hash = location.hash || (location.pathname.endsWith("/docs") ? "#/docs" : "#/");
  try {
    return hash.slice(2).split("/").map(decodeURIComponent);
  } catch {
    return [hash];
  }
}

function show() {
  visit.abort();
  visit = new AbortController();
  const [section, ...names] = address();
  const [, name = "No such page", all, one] = SECTIONS.find(([known]) => known === section) ?? [];
  const page = (names[0] && one) || all;
  document.title = `${names[0] || name} · Ottla`;
  fill(
    nav,
    ...tabs(
      SECTIONS.map(([to, text]) => [`#/${to}`, text]),
      `#/${section}`,
    ),
  );
  main.replaceChildren(...(page ? page(visit.signal, ...names) : [title(name)]));
}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const other = (localStorage.getItem("theme") ?? system) === "dark" ? "light" : "dark";
  localStorage.setItem("theme", other);
  document.documentElement.dataset.theme = other;
}

const icon = h("img", { src: "console/icon.svg", alt: "", width: 22, height: 22 });
const theme = Object.assign(button("◐", switchTheme), { ariaLabel: "Dark or light" });
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
document.body.append(h("header", {}, h("a", { href: "#/" }, icon, "Ottla"), nav, theme), main);
addEventListener("hashchange", show);
show();
