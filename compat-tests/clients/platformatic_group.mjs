// A group member with @platformatic/kafka, in both group protocols; see agent.mjs.
//
// With the option `output` it copies the topic in transactions instead, as
// compat-tests/src/clients/transactions.rs says.

import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { obey, options, say, sayError } from './agent.mjs'

const resolve = createRequire(`${process.env.NODE_PATH}/`).resolve
const platformatic = await import(pathToFileURL(resolve('@platformatic/kafka')))
const { Admin, Consumer, FetchIsolationLevels, Producer } = platformatic

const COMMIT_INTERVAL_MS = 100

const { bootstrap, topic, group } = options
const client = { clientId: 'ottla-compat', bootstrapBrokers: [bootstrap], retryDelay: 100 }
const classic = options.protocol !== 'consumer'
const consumer = new Consumer({
  ...client,
  groupId: group,
  autocommit: false,
  maxWaitTime: 100,
  ...(options.instance ? { groupInstanceId: options.instance } : {}),
  ...(classic
    ? {
        sessionTimeout: Number(options.session_ms),
        heartbeatInterval: Number(options.heartbeat_ms),
        rebalanceTimeout: 60_000, // it must not be below the session timeout
      }
    : { groupProtocol: 'consumer' }),
})
const position = new Map() // partition -> the offset after the last record that was delivered
const owned = () => (consumer.assignments ?? []).find((a) => a.topic === topic)?.partitions ?? []
let last = ''

function sayAssignment() {
  for (const partition of position.keys()) {
    if (!owned().includes(partition)) position.delete(partition)
  }
  last = JSON.stringify(owned())
  say('assignment', { partitions: owned() })
}

async function commit(partitions) {
  const wanted = partitions.map((partition) => {
    return { topic, partition, offset: position.get(partition), leaderEpoch: 0 }
  })
  if (!wanted.length) return
  await consumer.commit({ offsets: wanted })
  say('commit', { offsets: Object.fromEntries(wanted.map((o) => [o.partition, o.offset])) })
}

// The client's `autocommit` also sends commits while the member joins. They have the old
// generation, so the client joins again for each, and each join of the leader starts a rebalance.
async function commitBetweenRebalances() {
  let joining = false
  consumer.on('consumer:group:rebalance', () => (joining = true))
  consumer.on('consumer:group:join', () => (joining = false))
  while (!consumer.closed) {
    if (!joining) await commit(owned().filter((it) => position.has(it))).catch(sayError)
    await sleep(COMMIT_INTERVAL_MS)
  }
}

// The next ten messages after what is committed.
async function nextMessages() {
  const start = { mode: 'committed', fallbackMode: 'earliest' }
  const stream = await consumer.consume({ topics: [topic], autocommit: false, ...start })
  const messages = []
  for await (const message of stream) {
    messages.push(message)
    if (messages.length === 10 || message.value.toString() === 'last') break
  }
  return messages
}

// Copies ten messages in a transaction, which stays open.
async function copySome(producer, word) {
  const messages = await nextMessages()
  const transaction = await producer.beginTransaction()
  const copies = messages.map(({ value }) => {
    return { topic: options.output, value: Buffer.from(`${word}-${value}`) }
  })
  await transaction.send({ messages: copies })
  await transaction.addConsumer(consumer)
  await transaction.addOffset(messages.at(-1))
  return { transaction, last: messages.at(-1).value.toString() }
}

// The values of the output topic, up to the copy of the last message.
async function readOutput(isolationLevel) {
  const reader = new Consumer({ ...client, groupId: `${group}-${isolationLevel}`, isolationLevel })
  const stream = await reader.consume({ topics: [options.output], mode: 'earliest' })
  const values = []
  for await (const { value } of stream) {
    values.push(value.toString())
    if (values.at(-1) === 'copy-last') break
  }
  await reader.close(true)
  return values
}

async function copyInTransactions() {
  const producer = new Producer({ ...client, idempotent: true, transactionalId: group })
  await (await copySome(producer, 'copy')).transaction.commit()
  await (await copySome(producer, 'aborted')).transaction.abort()
  const committed = await consumer.listCommittedOffsets({ topics: [{ topic, partitions: [0] }] })
  for (let last = null; last !== 'last'; ) {
    const copied = await copySome(producer, 'copy')
    await copied.transaction.commit()
    last = copied.last
  }
  await producer.close()
  await consumer.close(true)
  say('copied', {
    committed_after_abort: committed.get(topic)[0],
    read_committed: await readOutput(FetchIsolationLevels.READ_COMMITTED),
    read_uncommitted: await readOutput(FetchIsolationLevels.READ_UNCOMMITTED),
  })
}

if (options.output) {
  await copyInTransactions()
  process.exit(0)
}

if (classic) consumer.on('consumer:group:join', sayAssignment)
consumer.on('error', sayError)
const offsetsAt = async (timestamp) => {
  const found = await consumer.listOffsets({ topics: [topic], timestamp: BigInt(timestamp) })
  return found.get(topic).map((offset, partition) => ({ topic, partition, offset }))
}
const start = options.seek_ms
  ? { mode: 'manual', offsets: await offsetsAt(options.seek_ms) }
  : { mode: 'committed', fallbackMode: options.reset === 'none' ? 'fail' : options.reset }
// One commit per record would be slower than the records come.
const autocommit = options.commit === 'batch' && !classic ? COMMIT_INTERVAL_MS : false
const stream = await consumer.consume({ topics: [topic], autocommit, ...start })
stream.on('autocommit', (error) => (error ? sayError(error) : say('sent')))
stream.on('error', sayError)
if (options.commit === 'batch' && classic) commitBetweenRebalances()
// The new protocol changes assignments without an event of its own.
setInterval(() => JSON.stringify(owned()) !== last && sayAssignment(), 20)
stream.on('data', ({ partition, offset, value }) => {
  say('record', { partition, offset, value: value.toString() })
  position.set(partition, offset + 1n)
})
obey({
  commit: () => commit([...position.keys()]),
  async committed() {
    const admin = new Admin(client)
    const [found] = await admin.listConsumerGroupOffsets({ groups: [group] })
    const there = found.topics.find((t) => t.name === topic)?.partitions ?? []
    say('committed', {
      offsets: Object.fromEntries(there.map((p) => [p.partitionIndex, p.committedOffset])),
      metadata: {},
    })
    await admin.close()
  },
  async delete(other) {
    const admin = new Admin(client)
    try {
      await admin.deleteGroups({ groups: [other] })
      say('deleted', { code: 0 })
    } catch (error) {
      const names = ['NON_EMPTY_GROUP', 'GROUP_ID_NOT_FOUND']
      const found = names.map((name) => error.findBy?.('apiId', name)).find((known) => known)
      say('deleted', { code: found?.apiCode ?? -1, message: String(error) })
    }
    await admin.close()
  },
  async close() {
    // With the new protocol the client leaves its streams open, and their next fetch fails.
    if (!classic) await stream.close()
    await consumer.close(true)
  },
})
