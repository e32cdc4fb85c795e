// ShareFetch and ShareAcknowledge. Each member has a connection of its own.
//
// Both commands take the member, and these options:
//
//	epoch=N                  by default the one after the member's last accepted request
//	0=3-5:accept,6-7:gap+2   acknowledgements for partition 0; a type is a name or a number
//	renew                    sets IsRenewAck
//	version=N                by default 2
//
// An answer has an entry for each listed partition, such as "0[3-5x2]": partition 0 gives the
// member the offsets 3 to 5, with the delivery count 2.

package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

var acknowledgeTypes = []string{"gap", "accept", "release", "reject", "renew"}

// The lock duration with which the test starts both brokers. An answer shows any other.
const usualLockMillis = 600000

// The next session epoch of each member.
var sessionEpochs = map[string]int32{}

type batch = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

// member returns the member id: "-" stands for the empty one.
func (c call) member() string { return strings.TrimPrefix(c.words[0], "-") }

// named returns the partitions that the options name, with their acknowledgements.
func (c call) named() (partitions []kmsg.ShareFetchRequestTopicPartition) {
	for index := range int32(10) {
		ranges := c.list(fmt.Sprint(index))
		if ranges == nil {
			continue
		}
		partition := kmsg.ShareFetchRequestTopicPartition{Partition: index}
		for _, one := range ranges {
			var parsed batch
			offsets, types, _ := strings.Cut(one, ":")
			must(fmt.Sscanf(offsets, "%d-%d", &parsed.FirstOffset, &parsed.LastOffset))
			for _, name := range strings.FieldsFunc(types, func(r rune) bool { return r == '+' }) {
				kind := int64(slices.Index(acknowledgeTypes, name))
				if kind < 0 {
					kind = number(name)
				}
				parsed.AcknowledgeTypes = append(parsed.AcknowledgeTypes, int8(kind))
			}
			partition.AcknowledgementBatches = append(partition.AcknowledgementBatches, parsed)
		}
		partitions = append(partitions, partition)
	}
	return partitions
}

// answer counts the session's epoch and describes a response.
func answer(c call, epoch int32, code int16, lockMillis int32, partitions []string) string {
	if code != 0 {
		return status(code)
	}
	sessionEpochs[c.member()] = epoch + 1
	if partitions == nil {
		partitions = []string{"nothing"}
	}
	if lockMillis != usualLockMillis {
		return fmt.Sprint(sorted(partitions), " lock=", lockMillis)
	}
	return sorted(partitions)
}

// fetch MEMBER [max=RECORDS] [batch=SIZE] [mode=N] [wait=MS] [bytes=N] [min=BYTES] [forget=N]
// [bare] [all]: "1=" adds partition 1 to the session. A new session that names none has partition
// 0, unless it is bare. Only with "all" does the answer show a partition that has no records, error
// or acknowledgement, because Kafka lists it or not depending on how soon it has loaded the state.
// Adjacent ranges with one delivery count are shown as one, except with the word "ranges".
//
// Without wait=, the fetch waits for records. Ottla must wake it, or the connection times out.
// Kafka sometimes misses a release until the wait ends, so it gets short fetches in a row.
func fetch(c call) string {
	_, hasWait := c.options["wait"]
	isBrief := c.text("max", "") == "0" || c.text("bytes", "") == "0" || c.text("epoch", "") == "-1"
	if hasWait || isBrief || side == "ottla" {
		return fetchOnce(c)
	}
	c.options["wait"] = "300"
	var result string
	until(func() bool {
		result = fetchOnce(c)
		for index := range 10 {
			delete(c.options, fmt.Sprint(index))
		}
		return !isEmpty.MatchString(result)
	})
	return result
}

var isEmpty = regexp.MustCompile(`^(nothing|\d\[\])( lock=\d+)?$`)

func fetchOnce(c call) string {
	group, member := c.group(), c.member()
	request := &kmsg.ShareFetchRequest{
		Version: int16(c.number("version", 2)), GroupID: &group, MemberID: &member,
		ShareSessionEpoch: c.number("epoch", sessionEpochs[member]), IsRenewAck: c.has("renew"),
		MaxWaitMillis: c.number("wait", 600000),
		MinBytes:      c.number("min", 1), MaxBytes: c.number("bytes", 1<<20),
		MaxRecords: c.number("max", 500),
		BatchSize:  c.number("batch", 500), ShareAcquireMode: int8(c.number("mode", 0)),
	}
	id, partitions := topicID(c.topic()), c.named()
	if partitions == nil && request.ShareSessionEpoch == 0 && !c.has("bare") {
		partitions = []kmsg.ShareFetchRequestTopicPartition{{}}
	}
	if partitions != nil {
		request.Topics = []kmsg.ShareFetchRequestTopic{{TopicID: id, Partitions: partitions}}
	}
	if index := c.number("forget", -1); index >= 0 {
		request.ForgottenTopicsData = []kmsg.ShareFetchRequestForgottenTopicsData{
			{TopicID: id, Partitions: []int32{index}},
		}
	}
	response := connect(c.text("user", ""), c.words[0]).send(request).(*kmsg.ShareFetchResponse)
	var listed []string
	for _, topic := range response.Topics {
		for _, partition := range topic.Partitions {
			text := describeFetched(partition, c.has("ranges"))
			acknowledged := c.list(fmt.Sprint(partition.Partition))
			if !strings.HasSuffix(text, "[]") || len(acknowledged) > 0 || c.has("all") {
				listed = append(listed, text)
			}
		}
	}
	if response.ThrottleMillis > 0 {
		listed = append(listed, "throttled")
	}
	lock := response.AcquisitionLockTimeoutMillis
	return answer(c, request.ShareSessionEpoch, response.ErrorCode, lock, listed)
}

func describeFetched(partition kmsg.ShareFetchResponseTopicPartition, keepsRanges bool) string {
	var parts []string
	if partition.ErrorCode != 0 {
		parts = append(parts, status(partition.ErrorCode))
	}
	if partition.AcknowledgeErrorCode != 0 {
		parts = append(parts, fmt.Sprint("ack=", partition.AcknowledgeErrorCode))
	}
	batches := decode(partition.Records)
	var ranges []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
	for _, it := range partition.AcquiredRecords {
		last := len(ranges) - 1
		if !keepsRanges && last >= 0 && ranges[last].LastOffset+1 == it.FirstOffset &&
			ranges[last].DeliveryCount == it.DeliveryCount {
			ranges[last].LastOffset = it.LastOffset
		} else {
			ranges = append(ranges, it)
		}
	}
	for _, it := range ranges {
		text := fmt.Sprintf("%d-%dx%d", it.FirstOffset, it.LastOffset, it.DeliveryCount)
		parts = append(parts, text)
		next := it.FirstOffset
		for _, batch := range batches {
			if batch.FirstOffset <= next {
				next = max(next, batch.FirstOffset+int64(batch.LastOffsetDelta)+1)
			}
		}
		if next <= it.LastOffset {
			parts = append(parts, fmt.Sprint("lacks=", next))
		}
	}
	return fmt.Sprintf("%d[%s]", partition.Partition, strings.Join(parts, " "))
}

// ack MEMBER
func acknowledge(c call) string {
	group, member := c.group(), c.member()
	request := &kmsg.ShareAcknowledgeRequest{
		Version: int16(c.number("version", 2)), GroupID: &group, MemberID: &member,
		ShareSessionEpoch: c.number("epoch", sessionEpochs[member]), IsRenewAck: c.has("renew"),
	}
	topic := kmsg.ShareAcknowledgeRequestTopic{TopicID: topicID(c.topic())}
	for _, named := range c.named() {
		partition := kmsg.ShareAcknowledgeRequestTopicPartition{Partition: named.Partition}
		for _, one := range named.AcknowledgementBatches {
			same := kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(one)
			partition.AcknowledgementBatches = append(partition.AcknowledgementBatches, same)
		}
		topic.Partitions = append(topic.Partitions, partition)
	}
	if topic.Partitions != nil {
		request.Topics = append(request.Topics, topic)
	}
	sent := connect(c.text("user", ""), c.words[0]).send(request)
	response := sent.(*kmsg.ShareAcknowledgeResponse)
	var listed []string
	for _, topic := range response.Topics {
		for _, it := range topic.Partitions {
			listed = append(listed, fmt.Sprintf("%d[%s]", it.Partition, status(it.ErrorCode)))
		}
	}
	lock := response.AcquisitionLockTimeoutMillis
	return answer(c, request.ShareSessionEpoch, response.ErrorCode, lock, listed)
}

// disconnect MEMBER
func disconnect(c call) string {
	connect("", c.words[0]).Close()
	delete(connections, [2]string{"", c.words[0]})
	return "ok"
}
