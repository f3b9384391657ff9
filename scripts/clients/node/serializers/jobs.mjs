// The JavaScript side of scripts/operate/registry_serializers.py. It does the jobs on standard input with
// Confluent's or KafkaJS's client of the registry, and prints the result of each.
//
//   NODE_PATH=… node jobs.mjs BOOTSTRAP REGISTRY_URL DESCRIPTOR_SET

import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { json } from 'node:stream/consumers'

const require = createRequire(import.meta.url)
const protobuf = require('@bufbuild/protobuf')
const { FileDescriptorSetSchema } = require('@bufbuild/protobuf/wkt')
const confluent = require('@confluentinc/schemaregistry')
const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

const [bootstrap, url, descriptorSet] = process.argv.slice(2)
const kafka = new Kafka({ brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })
const types = protobuf.createFileRegistry(protobuf.fromBinary(FileDescriptorSetSchema, readFileSync(descriptorSet)))
const { VALUE } = confluent.SerdeType
const KINDS = { AVRO: 'Avro', JSON: 'Json', PROTOBUF: 'Protobuf' }
const OPTIONS = {
  auto: { autoRegisterSchemas: true },
  refused: { autoRegisterSchemas: true },
  latest: { useLatestVersion: true },
  normalize: { autoRegisterSchemas: true, normalizeSchemas: true },
  header: { useLatestVersion: true, schemaIdSerializer: confluent.HeaderSchemaIdSerializer },
}

// Each job has a new client, so that no cache answers in the registry's place.
const clients = {
  confluent: {
    async encode({ topic, format, way, schema, value }) {
      const client = new confluent.SchemaRegistryClient({ baseURLs: [url] })
      let options = OPTIONS[way]
      if (way === 'normalize' && format !== 'PROTOBUF') {
        // These serializers take no schema: they derive one from the value, or fetch one.
        options = { useSchemaId: await client.register(`${topic}-value`, schema, true), normalizeSchemas: true }
      }
      if (format === 'PROTOBUF') {
        options = { ...options, registry: protobuf.createMutableRegistry(types) }
        value = protobuf.create(types.getMessage('shop.Order'), value)
      }
      const headers = {}
      const serializer = new confluent[`${KINDS[format]}Serializer`](client, VALUE, options)
      return { value: await serializer.serialize(topic, value, headers), headers }
    },
    decode({ topic, format }, { value, headers }) {
      const client = new confluent.SchemaRegistryClient({ baseURLs: [url] })
      return new confluent[`${KINDS[format]}Deserializer`](client, VALUE, { validate: true }).deserialize(topic, value, headers)
    },
  },
  kafkajs: {
    async encode({ topic, format, way, schema, value }) {
      const client = new SchemaRegistry({ host: url })
      const subject = `${topic}-value`
      const id = way === 'latest'
        ? await client.getLatestSchemaId(subject)
        : (await client.register({ type: format, ...schema }, { subject })).id
      return { value: await client.encode(id, value) }
    },
    decode: (_, { value }) => new SchemaRegistry({ host: url }).decode(value),
  },
}

async function write(jobs) {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  const results = await each(jobs, async job => {
    await producer.send({ topic: job.topic, messages: [await clients[job.client].encode(job)] })
    return 'written'
  })
  await producer.disconnect()
  return results
}

async function read(jobs) {
  const topics = [...new Set(jobs.map(it => it.topic))]
  const messages = new Map()
  const { promise: allRead, resolve } = Promise.withResolvers()
  const consumer = kafka.consumer({ groupId: 'javascript', maxWaitTimeInMs: 100 })
  await consumer.subscribe({ topics, fromBeginning: true })
  await consumer.run({
    async eachMessage({ topic, message }) {
      if (messages.set(topic, message).size === topics.length) resolve()
    },
  })
  await allRead
  await consumer.disconnect()
  return each(jobs, job => clients[job.client].decode(job, messages.get(job.topic)))
}

async function each(jobs, work) {
  const results = []
  for (const job of jobs) {
    try {
      results.push(await work(job))
    } catch (error) {
      results.push(error.status === 409 ? 'incompatible' : `${error.stack}`)
    }
  }
  return results
}

const { action, jobs } = await json(process.stdin)
const results = await { write, read }[action](jobs)
console.log(JSON.stringify(results, (key, value) => (key === '$typeName' ? undefined : value)))
