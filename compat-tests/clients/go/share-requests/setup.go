// The commands that prepare groups, topics, records, rights and quotas.

package main

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// use NAME: selects the current group and topic, and closes the connections of earlier members.
func use(c call) string {
	current = c.words[0]
	for key, open := range connections {
		open.Close()
		delete(connections, key)
	}
	clear(sessionEpochs)
	clear(memberEpochs)
	await("the group coordinator", func() bool {
		return run("find 0 any") == "ok" && run("describe group=never-used") == "error=69"
	})
	return "ok"
}

// queue NAME [partitions=N] [GROUP_KEY=VALUE...] [SIZE...]: prepares a topic with batches of these
// sizes in each partition, and a group without members that reads it from the beginning.
func queue(c call) string {
	use(c)
	c.options["share.auto.offset.reset"] = c.text("share.auto.offset.reset", "earliest")
	partitions := c.number("partitions", 1)
	steps := []string{configure(c), run("topic %s partitions=%d", current, partitions)}
	sizes := strings.Join(c.words[1:], " ")
	for partition := range partitions {
		steps = append(steps, run("produce %s partition=%d", sizes, partition))
	}
	run("heartbeat founder epoch=0 topics=%s", current)
	await("an assignment", func() bool {
		return strings.Contains(run("heartbeat founder topics=%s", current), current+":0")
	})
	run("heartbeat founder epoch=-1")
	for _, step := range steps {
		if step != "ok" {
			return step
		}
	}
	return "ok"
}

// settings returns the options that are configuration keys.
func (c call) settings() map[string]string {
	settings := map[string]string{}
	for key, value := range c.options {
		if strings.Contains(key, ".") {
			settings[key] = value
		}
	}
	return settings
}

// config GROUP_KEY=VALUE...
func configure(c call) string { return applied(setGroupKeys(c.group(), c.settings())) }

func setGroupKeys(group string, settings map[string]string) int16 {
	resource := kmsg.IncrementalAlterConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
	}
	for key, value := range settings {
		change := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Value: &value}
		resource.Configs = append(resource.Configs, change)
	}
	request := &kmsg.IncrementalAlterConfigsRequest{Version: 1}
	request.Resources = append(request.Resources, resource)
	return ask[*kmsg.IncrementalAlterConfigsResponse](call{}, request).Resources[0].ErrorCode
}

var barriers int

// applied describes the result of a change of the metadata, once every part of the broker has it.
// Kafka answers earlier, and passes changes on in batches. So this function makes a later change
// and waits until that is visible, twice, because the first may be in the same batch.
func applied(code int16) string {
	const key = "share.record.lock.duration.ms"
	group := fmt.Sprint("barrier-", os.Getpid())
	request := &kmsg.DescribeConfigsRequest{Version: 4}
	request.Resources = []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
		ConfigNames: []string{key},
	}}
	for range 2 {
		barriers++
		value := fmt.Sprint(20000 + barriers)
		setGroupKeys(group, map[string]string{key: value})
		await("a change of the metadata", func() bool {
			found := ask[*kmsg.DescribeConfigsResponse](call{}, request).Resources[0].Configs
			return len(found) == 1 && *found[0].Value == value
		})
	}
	return status(code)
}

// topic NAME [partitions=N] [TOPIC_KEY=VALUE...]
func createTopic(c call) string {
	topic := kmsg.CreateTopicsRequestTopic{
		Topic: c.words[0], NumPartitions: c.number("partitions", 1), ReplicationFactor: 1,
	}
	for key, value := range c.settings() {
		config := kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value}
		topic.Configs = append(topic.Configs, config)
	}
	request := &kmsg.CreateTopicsRequest{Version: 7, TimeoutMillis: 60000}
	request.Topics = append(request.Topics, topic)
	created := ask[*kmsg.CreateTopicsResponse](c, request).Topics[0]
	if created.ErrorCode == 0 {
		topicIDs[topic.Topic] = created.TopicID
		awaitLeaders(topic.Topic, topic.NumPartitions)
	}
	return applied(created.ErrorCode)
}

func awaitLeaders(topic string, partitions int32) {
	for partition := range partitions {
		await("a leader", func() bool { return fetchLog(topic, partition).ErrorCode == 0 })
	}
}

// grow PARTITIONS
func grow(c call) string {
	topic := kmsg.CreatePartitionsRequestTopic{Topic: c.topic(), Count: int32(number(c.words[0]))}
	request := &kmsg.CreatePartitionsRequest{Version: 3, TimeoutMillis: 60000}
	request.Topics = append(request.Topics, topic)
	code := ask[*kmsg.CreatePartitionsResponse](c, request).Topics[0].ErrorCode
	awaitLeaders(topic.Topic, topic.Count)
	return applied(code)
}

// drop: deletes the topic.
func dropTopic(c call) string {
	request := &kmsg.DeleteTopicsRequest{Version: 5, TimeoutMillis: 60000}
	request.TopicNames = []string{c.topic()}
	code := ask[*kmsg.DeleteTopicsResponse](c, request).Topics[0].ErrorCode
	await("the deletion", func() bool { return fetchLog(c.topic(), 0).ErrorCode == 3 })
	return applied(code)
}

// trim OFFSET: deletes the records of partition 0 below the offset.
func trim(c call) string {
	request := &kmsg.DeleteRecordsRequest{Version: 2, TimeoutMillis: 60000}
	request.Topics = []kmsg.DeleteRecordsRequestTopic{{
		Topic:      c.topic(),
		Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: number(c.words[0])}},
	}}
	return status(ask[*kmsg.DeleteRecordsResponse](c, request).Topics[0].Partitions[0].ErrorCode)
}

// producer is the state of an open transaction in partition 0.
type producer struct {
	id       int64
	epoch    int16
	sequence int32
}

var transactions = map[string]*producer{}

func transaction(c call, name string) *producer {
	if open, isOpen := transactions[name]; isOpen {
		return open
	}
	begun := &producer{}
	await("a producer id", func() bool {
		run("find 1 %s", name)
		response := ask[*kmsg.InitProducerIDResponse](c, &kmsg.InitProducerIDRequest{
			Version: 1, TransactionalID: &name, TransactionTimeoutMillis: 600000,
		})
		begun.id, begun.epoch = response.ProducerID, response.ProducerEpoch
		return response.ErrorCode == 0
	})
	await("the transaction", func() bool {
		response := ask[*kmsg.AddPartitionsToTxnResponse](c, &kmsg.AddPartitionsToTxnRequest{
			Version: 3, TransactionalID: name, ProducerID: begun.id, ProducerEpoch: begun.epoch,
			Topics: []kmsg.AddPartitionsToTxnRequestTopic{
				{Topic: c.topic(), Partitions: []int32{0}},
			},
		})
		return response.Topics[0].Partitions[0].ErrorCode == 0
	})
	transactions[name] = begun
	return begun
}

// end TRANSACTION commit|abort: returns when the marker is in the log.
func endTransaction(c call) string {
	open, before := transactions[c.words[0]], fetchLog(c.topic(), 0).HighWatermark
	response := ask[*kmsg.EndTxnResponse](c, &kmsg.EndTxnRequest{
		Version: 3, TransactionalID: c.words[0], ProducerID: open.id, ProducerEpoch: open.epoch,
		Commit: c.has("commit"),
	})
	await("the marker", func() bool { return fetchLog(c.topic(), 0).HighWatermark > before })
	return status(response.ErrorCode)
}

// produce SIZE... [partition=N] [transaction=NAME] [padding=BYTES] [age=HOURS]: appends a batch of
// each size. Record N of a batch has the key kN, the value vN and one header.
func produce(c call) string {
	for _, size := range c.words {
		count := int32(number(size))
		at := time.Now().Add(-time.Duration(c.number("age", 0)) * time.Hour).UnixMilli()
		batch := kmsg.RecordBatch{
			PartitionLeaderEpoch: -1, Magic: 2, LastOffsetDelta: count - 1, NumRecords: count,
			FirstTimestamp: at, MaxTimestamp: at,
			ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		}
		request := &kmsg.ProduceRequest{Version: 9, Acks: -1, TimeoutMillis: 60000}
		if name := c.text("transaction", ""); name != "" {
			open := transaction(c, name)
			request.TransactionID, batch.Attributes = &name, 0x10
			batch.ProducerID, batch.ProducerEpoch = open.id, open.epoch
			batch.FirstSequence = open.sequence
			open.sequence += count
		}
		partition := kmsg.ProduceRequestTopicPartition{
			Partition: c.number("partition", 0),
			Records:   encode(batch, int(c.number("padding", 0))),
		}
		request.Topics = []kmsg.ProduceRequestTopic{
			{Topic: c.topic(), Partitions: []kmsg.ProduceRequestTopicPartition{partition}},
		}
		response := ask[*kmsg.ProduceResponse](c, request)
		if code := response.Topics[0].Partitions[0].ErrorCode; code != 0 {
			return status(code)
		}
	}
	return "ok"
}

func encode(batch kmsg.RecordBatch, padding int) []byte {
	for index := range batch.NumRecords {
		record := kmsg.Record{
			OffsetDelta: index, Key: fmt.Append(nil, "k", index),
			Value:   fmt.Append(nil, "v", index, strings.Repeat(".", padding)),
			Headers: []kmsg.Header{{Key: "own", Value: []byte("header")}},
		}
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		batch.Records = record.AppendTo(batch.Records)
	}
	bytes := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(bytes[8:], uint32(len(bytes)-12))
	checksum := crc32.Checksum(bytes[21:], crc32.MakeTable(crc32.Castagnoli))
	binary.BigEndian.PutUint32(bytes[17:], checksum)
	return bytes
}

func decode(bytes []byte) (batches []kmsg.RecordBatch) {
	for len(bytes) > 0 {
		var batch kmsg.RecordBatch
		must(0, batch.ReadFrom(bytes))
		batches, bytes = append(batches, batch), bytes[12+batch.Length:]
	}
	return batches
}

// fetchLog reads a partition from offset 0 with an ordinary Fetch.
func fetchLog(topic string, index int32) kmsg.FetchResponseTopicPartition {
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.Partition, partition.PartitionMaxBytes = index, 1<<20
	request := kmsg.NewPtrFetchRequest()
	request.Version, request.ReplicaID, request.SessionEpoch = 11, -1, -1
	request.Topics = []kmsg.FetchRequestTopic{
		{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{partition}},
	}
	return ask[*kmsg.FetchResponse](call{}, request).Topics[0].Partitions[0]
}

// read TOPIC [partition=N]: describes the dead letters of a partition, sorted, with their headers
// in their order and without the common prefix.
func read(c call) string {
	var letters []string
	for _, batch := range decode(fetchLog(c.words[0], c.number("partition", 0)).RecordBatches) {
		for rest := batch.Records; len(rest) > 0; {
			var record kmsg.Record
			must(0, record.ReadFrom(rest))
			_, lengthSize := binary.Varint(rest)
			rest = rest[lengthSize+int(record.Length):]
			var letter string
			for _, header := range record.Headers {
				name := strings.Replace(header.Key, "__dlq.errors.", ".", 1)
				letter += fmt.Sprintf("%s=%s ", name, header.Value)
			}
			letters = append(letters, "{"+letter+show(record.Key)+" "+show(record.Value)+"}")
		}
	}
	if letters == nil {
		return "nothing"
	}
	return sorted(letters)
}

func show(bytes []byte) string {
	if bytes == nil {
		return "null"
	}
	return fmt.Sprintf("%.8s", bytes)
}

// right parses the words USER OPERATION group|topic.
func right(c call) kmsg.CreateACLsRequestCreation {
	name := c.topic()
	if c.words[2] == "group" {
		name = c.group()
	}
	return kmsg.CreateACLsRequestCreation{
		Principal: "User:" + c.words[0], Host: "*",
		Operation:    must(kmsg.ParseACLOperation(c.words[1])),
		ResourceType: must(kmsg.ParseACLResourceType(c.words[2])), ResourceName: name,
		ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
		PermissionType:      kmsg.ACLPermissionTypeAllow,
	}
}

// allow USER OPERATION group|topic
func allow(c call) string {
	request := &kmsg.CreateACLsRequest{Version: 3}
	request.Creations = append(request.Creations, right(c))
	return applied(ask[*kmsg.CreateACLsResponse](c, request).Results[0].ErrorCode)
}

// revoke USER OPERATION group|topic
func revoke(c call) string {
	it := right(c)
	request := &kmsg.DeleteACLsRequest{Version: 3, Filters: []kmsg.DeleteACLsRequestFilter{{
		Principal: &it.Principal, Operation: it.Operation, PermissionType: it.PermissionType,
		ResourceType: it.ResourceType, ResourceName: &it.ResourceName,
		ResourcePatternType: it.ResourcePatternType,
	}}}
	return applied(ask[*kmsg.DeleteACLsResponse](c, request).Results[0].ErrorCode)
}

// quota USER BYTES_PER_SECOND: limits what the user consumes.
func quota(c call) string {
	rate := float64(number(c.words[1]))
	request := &kmsg.AlterClientQuotasRequest{Version: 1}
	request.Entries = []kmsg.AlterClientQuotasRequestEntry{{
		Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: &c.words[0]}},
		Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "consumer_byte_rate", Value: rate}},
	}}
	return applied(ask[*kmsg.AlterClientQuotasResponse](c, request).Entries[0].ErrorCode)
}
