// The requests that go to the group coordinator.

package main

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The last epoch that each member has received. Answers do not show epochs as numbers, because
// these depend on how many steps a coordinator takes to initialise the partitions.
var memberEpochs = map[string]int32{}

func assigned(topic string, partitions []int32) string {
	slices.Sort(partitions)
	return topic + ":" + strings.ReplaceAll(strings.Trim(fmt.Sprint(partitions), "[]"), " ", ",")
}

// heartbeat MEMBER [epoch=N] [ahead=N] [topics=A,B] [rack=NAME] [brief]: the epoch is by default
// the member's last one. A brief answer has only the error code.
func heartbeat(c call) string {
	member := c.member()
	request := &kmsg.ShareGroupHeartbeatRequest{
		Version: 1, GroupID: c.group(), MemberID: member, SubscribedTopicNames: c.list("topics"),
		MemberEpoch: c.number("epoch", memberEpochs[member]+c.number("ahead", 0)),
	}
	if rack, isSet := c.options["rack"]; isSet {
		request.RackID = &rack
	}
	response := ask[*kmsg.ShareGroupHeartbeatResponse](c, request)
	if response.ErrorCode != 0 {
		return status(response.ErrorCode)
	}
	memberEpochs[member] = response.MemberEpoch
	if c.has("brief") {
		return "ok"
	}
	text := "member"
	if response.MemberEpoch <= 0 {
		text = fmt.Sprint("epoch=", response.MemberEpoch)
	}
	if response.MemberID == nil || *response.MemberID != member {
		text += " with another id"
	}
	if response.Assignment == nil {
		return text
	}
	var topics []string
	for _, topic := range response.Assignment.TopicPartitions {
		topics = append(topics, assigned(topicName(topic.TopicID), topic.Partitions))
	}
	return fmt.Sprintf("%s [%s]", text, sorted(topics))
}

// describe [counts] [operations]: with counts, it shows how many partitions each member has, but
// not which.
func describe(c call) string {
	group := ask[*kmsg.ShareGroupDescribeResponse](c, &kmsg.ShareGroupDescribeRequest{
		Version: 1, GroupIDs: []string{c.group()}, IncludeAuthorizedOperations: c.has("operations"),
	}).Groups[0]
	if group.ErrorCode != 0 {
		return status(group.ErrorCode)
	}
	var members []string
	for _, member := range group.Members {
		var topics []string
		count := 0
		for _, topic := range member.Assignment.TopicPartitions {
			topics = append(topics, assigned(topic.Topic, topic.Partitions))
			count += len(topic.Partitions)
		}
		text := fmt.Sprintf("{%s %s%s (%s) [%s]", member.MemberID, member.ClientID,
			member.ClientHost, sorted(member.SubscribedTopicNames), sorted(topics))
		if member.RackID != nil {
			text += " rack=" + *member.RackID
		}
		if member.MemberEpoch != memberEpochs[member.MemberID] {
			text += " with another epoch"
		}
		if text += "}"; c.has("counts") {
			text = fmt.Sprint(count)
		}
		members = append(members, text)
	}
	if c.has("operations") {
		members = append(members, fmt.Sprintf("operations=%b", group.AuthorizedOperations))
	}
	return strings.TrimSpace(group.GroupState + " " + group.Assignor + " " + sorted(members))
}

// list [types=A,B] [states=A,B]: shows only the current group.
func list(c call) string {
	response := ask[*kmsg.ListGroupsResponse](c, &kmsg.ListGroupsRequest{
		Version: 5, TypesFilter: c.list("types"), StatesFilter: c.list("states"),
	})
	for _, it := range response.Groups {
		if it.Group == c.group() {
			return "type=" + it.GroupType + " protocol=" + it.ProtocolType + " " + it.GroupState
		}
	}
	return "nothing"
}

// delete: deletes the group.
func deleteGroup(c call) string {
	request := &kmsg.DeleteGroupsRequest{Version: 2, Groups: []string{c.group()}}
	return status(ask[*kmsg.DeleteGroupsResponse](c, request).Groups[0].ErrorCode)
}

// offsets [PARTITION...] [full] [version=N]: without partitions it asks for all topics.
func offsets(c call) string {
	asked := kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: c.group()}
	topic := kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: c.topic()}
	for _, word := range c.words {
		if word != "full" {
			topic.Partitions = append(topic.Partitions, int32(number(word)))
			asked.Topics = []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{topic}
		}
	}
	request := &kmsg.DescribeShareGroupOffsetsRequest{Version: int16(c.number("version", 1))}
	request.Groups = append(request.Groups, asked)
	group := ask[*kmsg.DescribeShareGroupOffsetsResponse](c, request).Groups[0]
	var listed []string
	for _, topic := range group.Topics {
		for _, it := range topic.Partitions {
			text := fmt.Sprint("lag=", it.Lag)
			if c.has("full") {
				text = fmt.Sprintf("start=%d %s epoch=%d", it.StartOffset, text, it.LeaderEpoch)
			}
			if it.ErrorCode != 0 {
				text += " " + status(it.ErrorCode)
			}
			name := nameAndID(topic.Topic, topic.TopicID)
			listed = append(listed, fmt.Sprintf("%s%d[%s]", name, it.Partition, text))
		}
	}
	return outcome(group.ErrorCode, listed)
}

// nameAndID describes a topic of a response. It is empty for the current topic with its id.
func nameAndID(name string, id [16]byte) string {
	switch {
	case id == [16]byte{}:
		return name + "(no id):"
	case id != topicID(name):
		return name + "(wrong id):"
	case name == current:
		return ""
	}
	return name + ":"
}

func outcome(code int16, listed []string) string {
	if code != 0 {
		return strings.TrimSpace(status(code) + " " + sorted(listed))
	}
	if listed == nil {
		return "nothing"
	}
	return sorted(listed)
}

// alter PARTITION=OFFSET...
func alterOffsets(c call) string {
	topic := kmsg.AlterShareGroupOffsetsRequestTopic{Topic: c.topic()}
	for index := range int32(10) {
		if offset, isSet := c.options[fmt.Sprint(index)]; isSet {
			partition := kmsg.AlterShareGroupOffsetsRequestTopicPartition{
				Partition: index, StartOffset: number(offset),
			}
			topic.Partitions = append(topic.Partitions, partition)
		}
	}
	request := &kmsg.AlterShareGroupOffsetsRequest{GroupID: c.group()}
	request.Topics = append(request.Topics, topic)
	response := ask[*kmsg.AlterShareGroupOffsetsResponse](c, request)
	var listed []string
	for _, topic := range response.Topics {
		for _, it := range topic.Partitions {
			name, result := nameAndID(topic.Topic, topic.TopicID), status(it.ErrorCode)
			listed = append(listed, fmt.Sprintf("%s%d[%s]", name, it.Partition, result))
		}
	}
	return outcome(response.ErrorCode, listed)
}

// forget TOPIC...: deletes the group's offsets of these topics.
func deleteOffsets(c call) string {
	request := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: c.group()}
	for _, name := range c.words {
		topic := kmsg.DeleteShareGroupOffsetsRequestTopic{Topic: name}
		request.Topics = append(request.Topics, topic)
	}
	response := ask[*kmsg.DeleteShareGroupOffsetsResponse](c, request)
	var listed []string
	for _, it := range response.Topics {
		listed = append(listed, nameAndID(it.Topic, it.TopicID)+"["+status(it.ErrorCode)+"]")
	}
	return outcome(response.ErrorCode, listed)
}

// find TYPE KEY [version=N]: ID in the key stands for the id of the current topic.
func findCoordinator(c call) string {
	id := topicID(c.topic())
	key := strings.Replace(c.words[1], "ID", base64.RawURLEncoding.EncodeToString(id[:]), 1)
	return status(ask[*kmsg.FindCoordinatorResponse](c, &kmsg.FindCoordinatorRequest{
		Version: int16(c.number("version", 6)), CoordinatorType: int8(number(c.words[0])),
		CoordinatorKeys: []string{key},
	}).Coordinators[0].ErrorCode)
}

// commit: commits offset 1 of partition 0, as a consumer without membership does.
func commit(c call) string {
	partition := kmsg.OffsetCommitRequestTopicPartition{Offset: 1, LeaderEpoch: -1}
	request := &kmsg.OffsetCommitRequest{Version: 9, Group: c.group(), Generation: -1}
	request.Topics = []kmsg.OffsetCommitRequestTopic{
		{Topic: c.topic(), Partitions: []kmsg.OffsetCommitRequestTopicPartition{partition}},
	}
	return status(ask[*kmsg.OffsetCommitResponse](c, request).Topics[0].Partitions[0].ErrorCode)
}

// committed: sends OffsetFetch for partition 0.
func committed(c call) string {
	request := &kmsg.OffsetFetchRequest{Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{{
		Group: c.group(), MemberEpoch: -1,
		Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: c.topic(), Partitions: []int32{0}}},
	}}}
	group := ask[*kmsg.OffsetFetchResponse](c, request).Groups[0]
	if group.ErrorCode != 0 {
		return status(group.ErrorCode)
	}
	return fmt.Sprint("offset=", group.Topics[0].Partitions[0].Offset)
}

// as-other-type: sends the requests of classic groups and consumer groups for the group.
func asOtherType(c call) string {
	groups := []string{c.group()}
	join := ask[*kmsg.JoinGroupResponse](c, &kmsg.JoinGroupRequest{
		Version: 9, Group: c.group(), SessionTimeoutMillis: 30000, RebalanceTimeoutMillis: 30000,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range"}},
	})
	beat := ask[*kmsg.ConsumerGroupHeartbeatResponse](c, &kmsg.ConsumerGroupHeartbeatRequest{
		Version: 1, Group: c.group(), MemberID: "m", RebalanceTimeoutMillis: 30000,
		SubscribedTopicNames: []string{c.topic()},
		Topics:               []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	})
	classic := ask[*kmsg.DescribeGroupsResponse](c,
		&kmsg.DescribeGroupsRequest{Version: 6, Groups: groups})
	consumer := ask[*kmsg.ConsumerGroupDescribeResponse](c,
		&kmsg.ConsumerGroupDescribeRequest{Version: 1, Groups: groups})
	deleted := ask[*kmsg.OffsetDeleteResponse](c, &kmsg.OffsetDeleteRequest{Group: c.group()})
	return fmt.Sprintf("join=%d heartbeat=%d describe=%d consumer-describe=%d offset-delete=%d",
		join.ErrorCode, beat.ErrorCode, classic.Groups[0].ErrorCode, consumer.Groups[0].ErrorCode,
		deleted.ErrorCode)
}
