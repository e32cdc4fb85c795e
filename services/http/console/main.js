// The layout of the console, and the routing from URLs to pages.

import { names } from "./address.js";
import { Problem } from "./api.js";
import { attempt, button, fill, h, problemBox, tabs, title, update } from "./dom.js";
import { loginPage, userBar } from "./login.js";
import { ifAllowed, loadSession, may } from "./rights.js";

/**
 * A page receives a signal that aborts when the user leaves it, and the remaining parts of its URL.
 * @typedef {(left: AbortSignal, ...names: string[]) => Node[]} Page
 */

/**
 * Each section's code is loaded when it is first opened. It gives the section's page, and the page
 * of one of its items.
 * @type {[section: string, name: string, load: () => Promise<Page[]>][]}
 */
const SECTIONS = [
  ["", "Overview", () => import("./overview.js").then((it) => [it.overviewPage])],
  ["topics", "Topics", () => import("./topics.js").then((it) => [it.topicsPage, it.topicPage])],
  ["groups", "Groups", () => import("./groups.js").then((it) => [it.groupsPage, it.groupPage])],
  ["tables", "Tables", () => import("./tables.js").then((it) => [it.tablesPage])],
  [
    "schemas",
    "Schemas",
    () => import("./schemas.js").then((it) => [it.schemasPage, it.subjectPage]),
  ],
  [
    "transactions",
    "Transactions",
    () => import("./transactions.js").then((it) => [it.transactionsPage]),
  ],
  [
    "brokers",
    "Brokers",
    () => import("./brokers.js").then((it) => [it.brokersPage, it.brokerPage]),
  ],
  ["clients", "Clients", () => import("./clients.js").then((it) => [it.clientsPage])],
  ["security", "Security", () => import("./security.js").then((it) => [it.securityPage])],
  ["copies", "Backups", () => import("./copies.js").then((it) => [it.copiesPage])],
  ["docs", "API", () => import("./docs.js").then((it) => [it.docsPage])],
];

/** The sections that show nothing to a user who may not describe the cluster. */
const OF_CLUSTER = ["", "brokers", "clients", "security", "copies"];
/** @type {import("./rights.js").Right} */
const DESCRIBE_CLUSTER = ["DESCRIBE", "cluster"];
const RETRY_MS = 2000;

const nav = h("nav", { ariaLabel: "Sections" });
const user = h("span", "actions");
const main = h("main", { tabIndex: -1 });
let visit = new AbortController();

/** Ends the current page, and returns the signal of the next one. */
function leave() {
  visit.abort();
  visit = new AbortController();
  return visit.signal;
}

function askForLogin() {
  leave();
  document.title = "Log in · Ottla";
  fill(nav);
  fill(user);
  main.replaceChildren(
    ...loginPage(() => (names()[0] === "login" ? location.replace("#/") : show())),
  );
}

async function show() {
  const left = leave();
  const [section, ...rest] = names();
  if (section === "login") return askForLogin();
  const isInPage = main.contains(document.activeElement);
  const problem = problemBox();
  main.replaceChildren(problem);
  // A subject has the rights of its topic.
  const topic = { topics: rest[0], schemas: rest[0]?.replace(/-(key|value)$/, "") }[section];
  const resources = {
    topic: typeof topic === "string" ? topic : "",
    group: (section === "groups" && rest[0]) || "",
  };
  await attempt(problem, async () => {
    try {
      await loadSession(resources, left);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      if (error.status === 401 && section !== "docs") return askForLogin();
      if (error.status !== 401) {
        setTimeout(() => left.aborted || show(), RETRY_MS);
        throw error;
      }
    }
    left.throwIfAborted();
    if (section === "" && !may(DESCRIBE_CLUSTER)) return location.replace("#/topics");
    await draw(left, section, rest);
    // The link that had the focus is gone, so the keyboard continues at the top of the new page.
    if (isInPage) main.focus({ preventScroll: true });
  });
}

/** @type {(left: AbortSignal, section: string, rest: string[]) => Promise<void>} */
async function draw(left, section, rest) {
  const [, name = "No such page", load] = SECTIONS.find(([known]) => known === section) ?? [];
  const [all, one] = await (load?.() ?? Promise.resolve([])).catch(() => {
    throw new Problem({ detail: "the page cannot be loaded", hint: "reload it in the browser" });
  });
  left.throwIfAborted();
  const page = (rest[0] && one) || all || (() => [title(name)]);
  document.title = `${rest[0] || name} · Ottla`;
  const offered = SECTIONS.filter(([to]) => may(DESCRIBE_CLUSTER) || !OF_CLUSTER.includes(to));
  update(
    nav,
    ...tabs(
      offered.map(([to, text]) => [`#/${to}`, text]),
      `#/${section}`,
    ),
  );
  update(user, ...userBar());
  const content = () => page(left, ...rest);
  main.replaceChildren(
    ...(OF_CLUSTER.includes(section) ? ifAllowed(DESCRIBE_CLUSTER, content) : content()),
  );
  // On a phone the tabs scroll sideways.
  for (const tab of document.querySelectorAll("nav [aria-current]")) {
    tab.scrollIntoView({ block: "nearest", inline: "center" });
  }
}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const other = (localStorage.getItem("theme") ?? system) === "dark" ? "light" : "dark";
  localStorage.setItem("theme", other);
  document.documentElement.dataset.theme = other;
}

const icon = h("img", { src: "console/icon.svg", alt: "", width: 22, height: 22 });
const theme = Object.assign(button("◐", switchTheme), { ariaLabel: "Switch theme" });
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
document.body.append(
  h("header", {}, h("a", { href: "#/" }, icon, "Ottla"), nav, user, theme),
  main,
);
addEventListener("hashchange", show);
addEventListener("loggedout", askForLogin);
show();
