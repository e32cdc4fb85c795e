// Starts the image in the argument with Node's Testcontainers module for Kafka. A record must then
// reach a consumer group. NODE_PATH names the folder of the packages.
import assert from "node:assert/strict";
import { createRequire } from "node:module";

const load = createRequire(import.meta.url);
const { KafkaContainer } = load("@testcontainers/kafka");
const { Kafka, logLevel } = load("kafkajs");

/** @param {string} broker */
async function roundTrip(broker) {
  const kafka = new Kafka({ brokers: [broker], logLevel: logLevel.NOTHING });
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic: "orders", messages: [{ value: "tea" }] });
  await producer.disconnect();

  const consumer = kafka.consumer({ groupId: "readers", maxWaitTimeInMs: 200 });
  await consumer.subscribe({ topic: "orders", fromBeginning: true });
  const { message } = await new Promise((resolve, reject) => {
    consumer.run({ eachMessage: resolve }).catch(reject);
  });
  await consumer.disconnect();
  assert.equal(message.value.toString(), "tea");
}

// The module returns before the broker listens, so several starts are tried.
for (let start = 0; start < 3; start++) {
  const container = await new KafkaContainer(process.argv[2]).start();
  try {
    await roundTrip(`${container.getHost()}:${container.getMappedPort(9093)}`);
  } finally {
    await container.stop();
  }
}
