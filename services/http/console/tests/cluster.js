// Starts a cluster with logins, ACLs, an archive and tables. OTTLA is the binary, and PORTS has
// three free ports for each broker.

import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { setTimeout } from "node:timers/promises";

export const OTTLA = String(process.env.OTTLA);
const ports = String(process.env.PORTS).split(" ").map(Number);
const folder = mkdtempSync(`${tmpdir()}/console-`);
const ids = Array.from({ length: ports.length / 3 }, (_, at) => at + 1);

/** @param {number} id */
const config = (id) => `
node.id=${id}
log.dirs=data-${id}
listeners=SASL_PLAINTEXT://127.0.0.1:${ports[3 * id - 3]},CONTROLLER://127.0.0.1:${ports[3 * id - 2]}
ottla.http.listeners=http://127.0.0.1:${ports[3 * id - 1]}
listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
inter.broker.listener.name=SASL_PLAINTEXT
controller.listener.names=CONTROLLER
controller.quorum.voters=${ids.map((one) => `${one}@127.0.0.1:${ports[3 * one - 2]}`)}
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.mechanism.controller.protocol=PLAIN
${["sasl_plaintext", "controller"].map((name) => `listener.name.${name}.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="admin-secret" user_admin="admin-secret";`).join("\n")}
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin
default.replication.factor=${Math.min(2, ids.length)}
min.insync.replicas=1
offsets.topic.replication.factor=2
transaction.state.log.replication.factor=2
transaction.state.log.min.isr=1
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
group.initial.rebalance.delay.ms=0
ottla.deleted.topics.retention.ms=3600000
ottla.disk.warning.free.bytes=0
ottla.archive.url=${folder}/archive
ottla.archive.interval.ms=2000
ottla.table.url=${folder}/tables
ottla.log.level=error
`;

export const brokers = ids.map((id) => {
  writeFileSync(`${folder}/${id}.properties`, config(id));
  return spawn(OTTLA, ["server", `${id}.properties`], { cwd: folder, stdio: ["ignore", 2, 2] });
});
export const SITE = `http://127.0.0.1:${ports[2]}`;
export const AS_ADMIN =
  `-b 127.0.0.1:${ports[0]} -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=admin -X sasl.password=admin-secret`.split(
    " ",
  );

/** @param {string} line */
export const ottla = (line) =>
  execFileSync(OTTLA, [...AS_ADMIN, ...line.split(" ")], { encoding: "utf8", stdio: "pipe" });

/** @type {(what: string, isTrue: () => Promise<unknown>) => Promise<void>} */
export async function until(what, isTrue) {
  for (
    const end = Date.now() + 60_000;
    !(await isTrue().catch(() => false));
    await setTimeout(100)
  ) {
    if (Date.now() > end) throw new Error(`waited in vain: ${what}`);
  }
}

export function stop() {
  for (const broker of brokers) broker.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 10 });
}
process.on("exit", stop);

for (const id of ids) {
  await until(
    `broker ${id} is ready`,
    async () => (await fetch(`http://127.0.0.1:${ports[3 * id - 1]}/ready`)).ok,
  );
}
