// As serializers.py, with the serializers of Confluent and of kafkajs: both write, then both read.
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'

const require = createRequire(process.env.NODE_PATH + '/')
const { Kafka, logLevel } = require('kafkajs')
const confluent = require('@confluentinc/schemaregistry')
const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')
const buf = require('@bufbuild/protobuf')
const { FileDescriptorSetSchema } = require('@bufbuild/protobuf/wkt')

const [bootstrap, url, descriptors] = process.argv.slice(2)
const { VALUE } = confluent.SerdeType
const client = () => new confluent.SchemaRegistryClient({ baseURLs: [url] })
const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING })
const files = buf.fromBinary(FileDescriptorSetSchema, readFileSync(descriptors))
const Order = buf.createFileRegistry(files).getMessage('shop.Order')
const formats = [
  { topic: 'avro', kind: 'Avro', ending: 'avsc', name: 'shop.Customer' },
  { topic: 'json', kind: 'Json', ending: 'json', name: 'customer.json' },
  { topic: 'protobuf', kind: 'Protobuf', ending: 'proto', name: 'customer.proto' },
]
/** @param {string} name */
const order = (name) => ({ id: 7, customer: { name } })

const producer = kafka.producer()
await producer.connect()
let total = 0
for (const { topic, kind, ending, name } of formats) {
  const schema = readFileSync(`order.${ending}`, 'utf8')
  const references = [{ name, subject: `customer.${ending}`, version: 1 }]
  const [type, subject] = [topic.toUpperCase(), `${topic}-value`]
  const isProtobuf = topic === 'protobuf'
  await client().register(subject, { schemaType: type, schema, references })
  const options = isProtobuf
    ? { autoRegisterSchemas: true, registry: buf.createMutableRegistry(Order) }
    : { useLatestVersion: true, validate: true }
  const serializer = new confluent[`${kind}Serializer`](client(), VALUE, options)
  const first = isProtobuf ? buf.create(Order, order('node')) : order('node')
  const registry = new SchemaRegistry({ host: url })
  const { id } = await registry.register({ type, schema, references }, { subject })
  const messages = [
    { value: await serializer.serialize(topic, first) },
    { value: await registry.encode(id, order('kafkajs')) },
  ]
  if (isProtobuf) {
    // kafkajs leaves out the indexes of the message, which the other libraries insist on.
    await producer.send({ topic: 'bare', messages: [messages.pop()] })
  }
  const [{ baseOffset }] = await producer.send({ topic, messages })
  total += Number(baseOffset) + messages.length
}
await producer.disconnect()

/** @type {Record<string, Buffer[]>} */
const values = { avro: [], json: [], protobuf: [] }
const consumer = kafka.consumer({ groupId: 'node', maxWaitTimeInMs: 100 })
await consumer.subscribe({ topics: Object.keys(values), fromBeginning: true })
await new Promise((done) => {
  consumer.run({
    eachMessage: async ({ topic, message }) => {
      values[topic].push(message.value)
      if (--total === 0) done()
    },
  })
})
await consumer.disconnect()
for (const { topic, kind } of formats) {
  const deserializer = new confluent[`${kind}Deserializer`](client(), VALUE, {})
  const registry = new SchemaRegistry({ host: url })
  const names = []
  for (const value of values[topic]) {
    const both = [await deserializer.deserialize(topic, value), await registry.decode(value)]
    names.push(...new Set(both.map((one) => one.customer.name)))
  }
  console.log(topic, ...names)
}
