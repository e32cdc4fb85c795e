// One record in full, with copying it and sending it again.

import { Problem, path, query } from "./api.js";
import { FORMATS } from "./data_formats.js";
import { dialogue, h, p, previewed } from "./dom.js";
import { copyButton, recordJson } from "./download.js";
import { time } from "./format.js";
import { isEditable, produce } from "./produce.js";
import { action } from "./rights.js";
import { brief, decodingMark, keyId, whole } from "./values.js";
import { planWrite, shownWrite, storedRecord } from "./write.js";

/** @typedef {import("./values.js").Message} Message */

/** @type {(topic: string, one: import("./values.js").Keyed) => string} */
export const historyLink = (topic, one) =>
  path`#/topics/${topic}/history` + query({ key: keyId(one) });

/** @type {(topic: string, one: Message, written: (stored: Message) => unknown) => void} */
export function inspect(topic, one, written) {
  const { partition, offset, key, value } = one;
  /** @param {() => void} open */
  const instead = (open) => () => {
    form.closest("dialog")?.close();
    open();
  };
  const text = value instanceof Object ? value.base64 : (value ?? "");
  const isText = [key, value, ...one.headers.flatMap((header) => [header.key, header.value])].every(
    (part) => !(part instanceof Object),
  );
  const hasPlainHeaders = one.headers.every(
    ({ key, value }) =>
      /^[^=\n\r]+$/.test(String(key)) && value !== null && !/[\n\r]/.test(String(value)),
  );
  const hasGuid = [one.key_schema_id, one.value_schema_id].some(
    (id) => typeof id === "string" && !FORMATS.includes(id),
  );
  const { form } = dialogue(`Partition ${partition}, offset ${offset}`, [
    h("p", "faint", time(one.timestamp)),
    h(
      "div",
      {},
      "Key",
      one.key_schema_id !== undefined && decodingMark(key, one.key_schema_id),
      whole(key),
    ),
    h("div", {}, "Value", decodingMark(value, one.value_schema_id), whole(value)),
    ...one.headers.map((header) =>
      h("div", {}, "Header ", brief(header.key, ""), whole(header.value)),
    ),
    h(
      "p",
      "actions",
      copyButton("Copy value", () => text),
      copyButton("Copy record", () => recordJson(one)),
      action(
        "Send again",
        ["WRITE", "topic"],
        instead(() => sendAgain(topic, one, written)),
      ),
      isText &&
        isEditable(one) &&
        hasPlainHeaders &&
        !hasGuid &&
        action(
          "Edit a copy",
          ["WRITE", "topic"],
          instead(() => produce(topic, written, one)),
        ),
      key !== null && h("a", { href: historyLink(topic, one) }, "History of the key"),
    ),
  ]);
}

/** @type {typeof inspect} */
function sendAgain(topic, one, written) {
  /** @param {AbortSignal} over */
  const look = async (over) => {
    const stored = await storedRecord(topic, one.partition, one.offset);
    if (stored) return planWrite(topic, stored, over);
    throw new Problem({
      detail: "the record is no longer in the topic",
      hint: "retention or compaction has removed it",
    });
  };
  /** @param {import("./write.js").WritePlan} plan */
  const show = (plan) => ({
    content: [
      p("Consumers get the same key, value and headers as a new record, with the current time."),
      p(brief(one.key, "no key")),
      whole(one.value),
      ...shownWrite(plan, one.value),
    ],
  });
  previewed(`Send again to ${topic}`, look, show, ["Send", (plan) => plan.send().then(written)]);
}
