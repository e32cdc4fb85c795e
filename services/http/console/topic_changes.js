// The dialogs that add partitions to a topic, empty it and delete it.

import { reload } from "./address.js";
import { Problem, ask, dryRun, path, query } from "./api.js";
import { confirmation, field, h, p, planned, previewed } from "./dom.js";
import { count, counted, duration } from "./format.js";

/** @typedef {{partitions: import("./topics.js").Partition[], kept_after_deletion_ms: number}} Described */

/** @type {(topic: string) => Promise<Described>} */
const describe = (topic) => ask("GET", path`admin/topics/${topic}`);

/** @param {string} topic */
async function readers(topic) {
  /** @type {{groups: {group: string}[], more: number}} */
  const { groups, more } = await ask("GET", `admin/consumer-groups${query({ topic })}`);
  const names = groups
    .slice(0, 10)
    .map((one) => one.group)
    .join(", ");
  return (
    groups.length > 0 &&
    h("p", "warning", `It is read by ${counted(groups.length + more, "group")}: ${names}.`)
  );
}

/** @param {string} topic */
export function addPartitions(topic) {
  const total = h("input", { type: "number", min: "2", required: true });
  const url = path`admin/topics/${topic}/partitions`;
  const body = () => ({ total: total.valueAsNumber });
  /** @param {Described} described */
  const show = ({ partitions }) => {
    const text = `The topic has ${counted(partitions.length, "partition")}, and gets ${count(total.valueAsNumber - partitions.length)} more. Partitions cannot be removed again. Afterwards a key may be written to another partition, so consumers may see its old and new records out of order.`;
    return { content: [p(text)] };
  };
  planned(
    `Add partitions to ${topic}`,
    () => dryRun("POST", url, body()).then(() => describe(topic)),
    show,
    ["Add", () => ask("POST", url, body()).then(reload)],
    [field("New number of partitions", total)],
  );
}

/** @param {string} topic */
export function empty(topic) {
  /** @typedef {{records: number, before: string, topic_id: string, refused: string[]}} Trimmed */
  /** @type {(body: object) => Promise<Trimmed>} */
  const trim = (body) => ask("POST", path`admin/topics/${topic}/trim`, body);
  const { input, check } = confirmation(topic);
  previewed(
    `Empty ${topic}`,
    () => Promise.all([trim({ dry_run: true }), readers(topic)]),
    ([{ records }, groups]) => ({
      isEmpty: records === 0,
      content: [
        p(
          `Up to ${counted(records, "record")} will be permanently deleted. The topic stays, and so do records that are written after this preview.`,
        ),
        groups,
        input,
      ],
    }),
    [
      "Empty",
      async ([{ before, topic_id }]) => {
        check();
        const { refused } = await trim({ before, topic_id });
        if (refused.length > 0)
          throw new Problem({
            detail: refused.join("; "),
            hint: "the other partitions were emptied",
          });
        reload();
      },
    ],
  );
}

/** @param {string} topic */
export function remove(topic) {
  const { input, check } = confirmation(topic);
  previewed(
    `Delete ${topic}`,
    () =>
      Promise.all([describe(topic), readers(topic), dryRun("DELETE", path`admin/topics/${topic}`)]),
    ([{ partitions, kept_after_deletion_ms: keptMs }, groups]) => {
      const records = partitions.reduce(
        (sum, one) => sum + (one.end_offset ?? NaN) - (one.start_offset ?? NaN),
        0,
      );
      const amount = Number.isNaN(records) ? "all its" : `up to ${count(records)}`;
      const fate =
        keptMs > 0
          ? `It can be undeleted for ${duration(keptMs / 1000)}, unless a disk runs short.`
          : "This cannot be undone.";
      return {
        content: [p(`The topic will be deleted with ${amount} records. ${fate}`), groups, input],
      };
    },
    [
      "Delete",
      async () => {
        check();
        await ask("DELETE", path`admin/topics/${topic}`);
        location.hash = "#/topics";
      },
    ],
  );
}
