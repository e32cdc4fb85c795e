// The login page, and the user's name with the logout in the header.

import { reload } from "./address.js";
import { Problem, ask } from "./api.js";
import { attempt, button, dialogue, field, h, p, problemBox } from "./dom.js";
import { session } from "./rights.js";

/** @param {() => unknown} done */
export function loginPage(done) {
  const user = h("input", { autocomplete: "username", autocapitalize: "off" });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  const token = h("input", { type: "password", autocomplete: "off" });
  const problem = problemBox();
  const form = h(
    "form",
    "card login",
    h("h1", {}, "Log in"),
    field("User", user),
    field("Password", password),
    h("details", {}, h("summary", "faint", "Use a token instead"), field("Token", token)),
    problem,
    h("button", { type: "submit" }, "Log in"),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    const given = token.value
      ? { token: token.value }
      : { user: user.value.trim(), password: password.value };
    attempt(problem, async () => {
      await ask("POST", "api/v1/session", given).catch((error) => {
        if (error.status !== 401) throw error;
        throw new Problem({ detail: error.message, hint: "use the same login as a Kafka client" });
      });
      done();
    });
  };
  queueMicrotask(() => user.focus());
  return [form];
}

/** @returns {import("./dom.js").Child[]} */
export function userBar() {
  if (session.user === null) return [];
  const logOut = () =>
    ask("DELETE", "api/v1/session").then(reload, (error) =>
      dialogue("You are still logged in", [p(error.message)]),
    );
  return [
    h("span", "faint", session.user.replace(/^User:/, "")),
    session.has_cookie && button("Log out", logOut),
    session.user === "User:ANONYMOUS" && h("a", { href: "#/login" }, "Log in"),
  ];
}
