// The dead letters of a share group, and sending their jobs again.

import { Problem, ask, oneAtATime, path } from "./api.js";
import {
  attempt,
  button,
  fill,
  h,
  p,
  previewed,
  problemBox,
  sentences,
  statusLine,
  table,
} from "./dom.js";
import { counted, time } from "./format.js";
import { backwards, heldBackNote } from "./scan.js";
import { topicLink } from "./topics.js";
import { brief, valueCell, whole } from "./values.js";
import { planWrite, shownWrite, storedRecord } from "./write.js";

/** @typedef {import("./values.js").Message} Message */

const TOPIC_KEY = "errors.deadletterqueue.topic.name";

/** @type {(letter: Message, name: string) => string} */
const header = (letter, name) =>
  String(letter.headers.findLast((one) => one.key === `__dlq.errors.${name}`)?.value ?? "");

/** @param {Message} letter */
const hasCopy = (letter) => letter.key !== null || letter.value !== null;

/** @type {import("./main.js").Page} */
export function deadLetters(left, group) {
  const [problem, status, list, next] = [problemBox(), statusLine(), h("div"), oneAtATime(left)];

  /** @type {(topic: string, scan: import("./scan.js").Scan) => Promise<void>} */
  async function read(topic, scan) {
    /** @param {Message} one */
    const again = (one) => {
      const own = button("Send again", () =>
        sendAgain(topic, one, ({ partition, offset }) =>
          own.replaceWith(h("span", "good", `Sent as ${partition}:${offset}`)),
        ),
      );
      return own;
    };
    fill(list);
    for await (const found of scan(next())) {
      const { records, following, progress } = found;
      fill(status, found.text);
      if (progress < 1 && following) continue;
      fill(
        status,
        `${counted(records.length, "dead letter")} from `,
        topicLink(topic),
        ", newest first.",
        heldBackNote(found),
      );
      const rows = table(records, [
        ["Failed", (one) => time(one.timestamp).slice(0, -4)],
        [
          "Job",
          (one) => `${header(one, "topic")} ${header(one, "partition")}:${header(one, "offset")}`,
          "field",
        ],
        ["Deliveries", (one) => header(one, "delivery.count"), "number"],
        ["Cause", (one) => header(one, "message"), "text"],
        ["Key", (one) => hasCopy(one) && brief(one.key, "none"), "field"],
        [
          "Value",
          (one) => (hasCopy(one) ? valueCell(one) : h("em", "faint", "not copied")),
          "text",
        ],
        ["", again],
      ]);
      const older =
        following && button("Next page", () => attempt(problem, () => read(topic, following)));
      list.replaceChildren(rows, h("div", "bar", older));
    }
  }

  attempt(problem, async () => {
    /** @type {{config: import("./config.js").Key[]}} */
    const { config } = await ask("GET", path`admin/consumer-groups/${group}/config`);
    const topic = config.find((one) => one.key === TOPIC_KEY)?.value;
    if (!topic)
      return fill(
        list,
        h("p", "card", `The group keeps no dead letters. Set ${TOPIC_KEY} under Settings.`),
      );
    // Several groups can share a dead-letter topic.
    const filter = `header.__dlq.errors.group=${JSON.stringify(group)}`;
    await read(topic, backwards(topic, { filter, match_case: "true" }));
  });
  return [problem, status, list];
}

/**
 * Returns the job of a dead letter. The original is preferred, because only it has the headers.
 * @type {(topic: string, listed: Message) => Promise<{job: import("./write.js").Written, notes: string[]}>}
 */
async function jobOf(topic, listed) {
  const [partition, offset] = ["partition", "offset"].map((name) => parseInt(header(listed, name)));
  const [letter, original] = await Promise.all([
    storedRecord(topic, listed.partition, listed.offset),
    storedRecord(header(listed, "topic"), partition, offset),
  ]);
  /** @param {Message} [one] */
  const content = (one) => JSON.stringify([one?.key, one?.value]);
  if (letter && hasCopy(letter) && content(letter) !== content(original)) {
    const note = "the original is gone, so the dead letter's copy is sent, which has no headers";
    return { job: { key: letter.key, value: letter.value, headers: [] }, notes: [note] };
  }
  if (!original)
    throw new Problem({
      detail: "the job is no longer in its topic, and its dead letter has no copy",
      hint: "set errors.deadletterqueue.copy.record.enable=true for future dead letters",
    });
  const doubt = "this record is newer than the dead letter, so it may be another job";
  return {
    job: original,
    notes: !hasCopy(listed) && original.timestamp > listed.timestamp ? [doubt] : [],
  };
}

/** @type {(topic: string, letter: Message, sent: (stored: Message) => unknown) => void} */
function sendAgain(topic, letter, sent) {
  const source = header(letter, "topic");
  previewed(
    `Send again to ${source}`,
    async (over) => {
      const { job, notes } = await jobOf(topic, letter);
      return { ...(await planWrite(source, job, over)), notes };
    },
    (plan) => {
      const { key, value } = hasCopy(letter) ? letter : plan.message;
      const text = `Every group that reads ${source} gets the job as a new record. The dead letter stays.`;
      return {
        content: [
          p(text),
          ...sentences(plan.notes),
          p(brief(key, "no key")),
          whole(value),
          ...shownWrite(plan, value),
        ],
      };
    },
    ["Send", (plan) => plan.send().then(sent)],
  );
}
