// Users, ACLs with the question "can this user do that?", and quotas.

import { reload } from "./address.js";
import { ask, path, query } from "./api.js";
import {
  ROWS_MAX,
  actions,
  attempt,
  barForm,
  checked,
  choice,
  field,
  fill,
  filter,
  h,
  leftOut,
  matches,
  p,
  problemBox,
  sentences,
  tabbed,
  table,
  title,
} from "./dom.js";
import { action, ifAllowed, session } from "./rights.js";

/**
 * @typedef {Record<"permission" | "principal" | "operation" | "resource" | "pattern" | "name" | "host", string>} Acl
 * @typedef {{user: string | null, client_id: string | null, ip: string | null, key: string,
 *   value: number}} Quota
 */

/** @type {import("./rights.js").Right} */
const ALTER = ["ALTER", "cluster"];
/** @type {import("./rights.js").Right} */
const ALTER_CONFIGS = ["ALTER_CONFIGS", "cluster"];
const OPERATIONS =
  "READ WRITE CREATE DELETE ALTER DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS CLUSTER_ACTION IDEMPOTENT_WRITE CREATE_TOKENS DESCRIBE_TOKENS TWO_PHASE_COMMIT";
const RESOURCES = "TOPIC GROUP CLUSTER TRANSACTIONAL_ID DELEGATION_TOKEN USER";
const QUOTAS =
  "producer_byte_rate consumer_byte_rate request_percentage controller_mutation_rate connection_creation_rate";

/** @param {string} words */
const oneOf = (words) => choice(words.split(" ").map((word) => [word, word]));

/** @type {import("./main.js").Page} */
export const securityPage = (_left, tab) => [
  title("Security"),
  ...tabbed("#/security/", tab, [
    ["users", "Users", users],
    ["acls", "ACLs", acls],
    ["quotas", "Quotas", () => ifAllowed(["DESCRIBE_CONFIGS", "cluster"], quotas)],
  ]),
];

/**
 * A list that is loaded once and filtered in the page.
 * @template {object} Row
 * @param {string} name the last part of the route, and the field of its response
 * @param {import("./dom.js").Column<Row>[]} columns
 * @param {HTMLElement} adder
 */
function listing(name, columns, adder) {
  /** @type {Row[]} */
  let rows = [];
  const [problem, list, wanted] = [problemBox(), h("div"), filter("Filter", draw)];
  function draw() {
    const shown = rows.filter((one) => matches(wanted, Object.values(one).join(" ")));
    list.replaceChildren(
      h("div", {}, table(shown.slice(0, ROWS_MAX), columns), leftOut(shown.length - ROWS_MAX)),
    );
  }
  attempt(problem, async () => {
    rows = (await ask("GET", `admin/${name}`))[name];
    draw();
  });
  return [h("div", "bar", wanted, adder), problem, list];
}

/** @param {string} [existing] */
function setPassword(existing) {
  const name = h("input", {
    required: true,
    value: existing ?? "",
    readOnly: existing !== undefined,
  });
  const password = h("input", { type: "password", required: true, autocomplete: "new-password" });
  const body = () => ({
    name: existing ?? name.value.trim(),
    password: password.value,
    replace: existing !== undefined,
  });
  const effect = () =>
    existing === undefined
      ? `User:${body().name} will be able to log in.`
      : "Clients with the old password will fail at their next login.";
  checked(
    existing ?? "New user",
    () => ["POST", "admin/users", body()],
    () => [p(effect())],
    ["Save", reload],
    [field("Name", name), field("Password", password)],
  );
}

function users() {
  /** @param {string} name */
  const remove = (name) => {
    const own = session.user === `User:${name}` && h("p", "warning", "This is your own user.");
    const text = p(
      "The user will no longer be able to log in. Its ACLs, quotas and open connections remain.",
    );
    checked(
      `Delete ${name}`,
      () => ["DELETE", path`admin/users/${name}`],
      () => [text, own],
      ["Delete", reload],
    );
  };
  /** @type {import("./dom.js").Column<{name: string, mechanisms: string[]}>[]} */
  const columns = [
    ["User", (one) => one.name, "text"],
    ["Mechanisms", (one) => one.mechanisms.join(", ")],
    [
      "",
      ({ name }) =>
        actions(
          action("Set password", ALTER, () => setPassword(name)),
          action("Delete", ALTER, () => remove(name)),
        ),
    ],
  ];
  return [
    ...listing(
      "users",
      columns,
      action("New user", ALTER, () => setPassword(), "primary"),
    ),
    h("p", "faint", "These are the SCRAM users. PLAIN users are in the brokers' configuration."),
  ];
}

/** @param {string} operations */
function ruleFields(operations) {
  const principal = h("input", { required: true, placeholder: "a user's name" });
  const [operation, resource] = [oneOf(operations), oneOf(RESOURCES)];
  const [name, host] = [h("input", { required: true }), h("input", { placeholder: "any" })];
  resource.oninput = () => (name.disabled = resource.value === "CLUSTER");
  const fields = [
    field("Principal", principal),
    field("Operation", operation),
    field("Resource", resource),
    field("Name", name),
    field("Host", host),
  ];
  const values = () => ({
    principal: principal.value.trim(),
    operation: operation.value,
    resource: resource.value,
    name: name.disabled ? "kafka-cluster" : name.value,
    host: host.value.trim(),
  });
  return { fields, values };
}

function newAcl() {
  const { fields, values } = ruleFields(`${OPERATIONS} ALL`);
  const [permission, pattern] = [oneOf("ALLOW DENY"), oneOf("LITERAL PREFIXED")];
  const body = () => ({
    permission: permission.value,
    ...values(),
    host: values().host || "*",
    pattern: pattern.value,
  });
  /** @param {{warnings: string[]}} plan */
  const show = ({ warnings }) => [
    h("pre", {}, Object.values(body()).join(" ")),
    p(
      permission.value === "DENY"
        ? "The principal loses this right, even if another ACL allows it."
        : "The principal gains this right, unless another ACL denies it.",
    ),
    ...sentences(warnings),
  ];
  checked(
    "New ACL",
    () => ["POST", "admin/acls", body()],
    show,
    ["Create", reload],
    [field("Permission", permission), ...fields, field("Pattern", pattern)],
  );
}

function acls() {
  if (!session.has_acls)
    return [
      h(
        "p",
        "card",
        "The brokers have no authorizer, so every user may do everything. The key authorizer.class.name turns it on.",
      ),
    ];
  /** @param {Acl} acl */
  const remove = (acl) => {
    const effect =
      acl.permission === "DENY"
        ? "The principal may gain this right."
        : "The principal loses this right, unless another ACL allows it.";
    checked(
      "Delete the ACL",
      () => ["DELETE", `admin/acls${query(acl)}`],
      ({ warnings }) => [
        h("pre", {}, Object.values(acl).join(" ")),
        ...(warnings.length > 0 ? sentences(warnings) : [p(effect)]),
      ],
      ["Delete", reload],
    );
  };
  const { fields, values } = ruleFields(OPERATIONS);
  const [problem, answer] = [problemBox(), h("p", { role: "status" })];
  const check = async () => {
    const { allowed, rule } = await ask("GET", `admin/acls/check${query(values())}`);
    fill(
      answer,
      h("strong", allowed ? "good" : "bad", allowed ? "Allowed" : "Denied"),
      `: ${rule}`,
    );
  };
  const form = barForm(
    () => attempt(problem, check),
    ...fields,
    h("button", { type: "submit" }, "Check"),
  );
  form.oninput = () => fill(answer);
  /** @type {import("./dom.js").Column<Acl>[]} */
  const columns = [
    ["Permission", (one) => h("span", one.permission === "DENY" ? "bad" : "good", one.permission)],
    ["Principal", (one) => one.principal, "text"],
    ["Operation", (one) => one.operation],
    ["Resource", (one) => one.resource],
    ["Name", (one) => one.name, "text"],
    ["Pattern", (one) => one.pattern],
    ["Host", (one) => one.host],
    ["", (one) => action("Delete", ALTER, () => remove(one))],
  ];
  return [
    h("section", "card", h("h2", {}, "Can this user do that?"), form, problem, answer),
    ...listing("acls", columns, action("New ACL", ALTER, newAcl, "primary")),
  ];
}

/** @param {Quota} one */
const limitText = (one) =>
  `The limit ${one.key}=${one.value} of ${[one.user, one.client_id, one.ip].filter(Boolean).join(" with ")}`;

/** @param {Quota} [existing] */
function setQuota(existing) {
  const [user, client, ip] = [existing?.user, existing?.client_id, existing?.ip].map((value) =>
    h("input", { value: value ?? "", disabled: Boolean(existing) }),
  );
  const key = Object.assign(
    oneOf(QUOTAS),
    { disabled: Boolean(existing) },
    existing && { value: existing.key },
  );
  const value = h("input", {
    type: "number",
    min: "0",
    step: "any",
    required: true,
    value: String(existing?.value ?? ""),
  });
  const body = () => ({
    user: user.value || null,
    client_id: client.value || null,
    ip: ip.value || null,
    key: key.value,
    value: value.valueAsNumber,
  });
  const help = h(
    "p",
    "faint",
    "Name a user, a client id or both, or else an address. <default> means each one that has no quota of its own.",
  );
  checked(
    existing ? "Change the quota" : "New quota",
    () => ["PATCH", "admin/quotas", body()],
    () => [p(`${limitText(body())} will apply on each broker, in place of any earlier one.`)],
    ["Save", reload],
    [
      help,
      field("User", user),
      field("Client id", client),
      field("IP address", ip),
      field("Quota", key),
      field("Limit on each broker", value),
    ],
  );
}

function quotas() {
  /** @param {Quota} one */
  const remove = (one) => {
    checked(
      "Delete the quota",
      () => ["PATCH", "admin/quotas", { ...one, value: null }],
      () => [p(`${limitText(one)} will no longer apply.`)],
      ["Delete", reload],
    );
  };
  /** @type {import("./dom.js").Column<Quota>[]} */
  const columns = [
    ["User", (one) => one.user ?? "–", "text"],
    ["Client id", (one) => one.client_id ?? "–", "text"],
    ["IP address", (one) => one.ip ?? "–"],
    ["Quota", (one) => one.key],
    ["Limit", (one) => one.value.toLocaleString("en"), "number"],
    [
      "",
      (one) =>
        actions(
          action("Edit", ALTER_CONFIGS, () => setQuota(one)),
          action("Delete", ALTER_CONFIGS, () => remove(one)),
        ),
    ],
  ];
  return listing(
    "quotas",
    columns,
    action("New quota", ALTER_CONFIGS, () => setQuota(), "primary"),
  );
}
