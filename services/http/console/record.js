// One record in full, with copying it and sending it again.

import { Problem, ask, path, query } from "./api.js";
import { dialogue, h, p, previewed } from "./dom.js";
import { copyButton, recordJson } from "./download.js";
import { time } from "./format.js";
import { produce } from "./produce.js";
import { action } from "./rights.js";
import { brief, decodingMark, keyId, whole } from "./values.js";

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
  const hasGuid = [one.key_schema_id, one.value_schema_id].some((id) => typeof id === "string");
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
  // The listed record may be decoded, so its bytes are read again.
  const look = async () => {
    const [partition, from, until] = [one.partition, one.offset, one.offset + 1].map(String);
    /** @type {{records: Message[]}} */
    const { records } = await ask(
      "GET",
      path`api/v1/topics/${topic}/records` + query({ partition, from, until }),
    );
    if (records[0]?.offset === one.offset) return records[0];
    throw new Problem({
      detail: "the record is no longer in the topic",
      hint: "retention or compaction has removed it",
    });
  };
  const content = [
    p(
      `The same key, value and headers are appended to partition ${one.partition} with the current time. Consumers get them as a new record.`,
    ),
    p(brief(one.key, "no key")),
    whole(one.value),
  ];
  /** @param {Message} stored */
  const send = ({ key, value, headers, partition }) =>
    ask("POST", path`produce/${topic}`, { key, value, headers, partition }).then(written);
  previewed(`Send again to ${topic}`, look, () => ({ content }), ["Send", send]);
}
