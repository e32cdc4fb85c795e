// As login.py, with kafkajs: `node login.mjs BOOTSTRAP`.
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { setTimeout } from 'node:timers/promises'

const { Kafka, logLevel } = createRequire(process.env.NODE_PATH + '/')('kafkajs')
for (const line of readFileSync(0, 'utf8').trim().split('\n')) {
  const [mechanism, username, password, pause] = line.split(' ')
  const oauthBearerProvider = async () => ({ value: password })
  const admin = new Kafka({
    brokers: [process.argv[2]],
    logLevel: logLevel.NOTHING,
    sasl: { mechanism, username, password, oauthBearerProvider },
  }).admin()
  try {
    await admin.connect()
    await admin.listTopics()
    await setTimeout(Number(pause))
    await admin.listTopics()
    console.log('in')
  } catch (error) {
    console.log(error.name === 'KafkaJSSASLAuthenticationError' ? 'refused' : String(error))
  }
  await admin.disconnect()
}
