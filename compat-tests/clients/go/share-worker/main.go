// A worker of a share group with franz-go; compat-tests/tests/share/worker.rs describes its
// arguments and its output. With an admin call in place of the mode, it prints that call's result.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	return value
}

func main() {
	name, mode := os.Args[2], os.Args[3]
	options := []kgo.Opt{
		kgo.SeedBrokers(os.Args[1]),
		kgo.MetadataMinAge(100 * time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }),
	}
	if len(os.Args) > 4 {
		login := plain.Auth{User: os.Args[4], Pass: os.Args[4]}
		options = append(options, kgo.SASL(login.AsMechanism()))
	}
	switch mode {
	case "implicit", "explicit", "limited":
		work(options, name, mode)
	default:
		administer(kadm.NewClient(must(kgo.NewClient(options...))), name, mode)
	}
}

func verdict(record *kgo.Record) kgo.AckStatus {
	switch value := string(record.Value); {
	case value == "reject":
		return kgo.AckReject
	case value == "poison", value == "retry" && record.DeliveryCount() == 1:
		return kgo.AckRelease
	}
	return kgo.AckAccept
}

func work(options []kgo.Opt, name, mode string) {
	// The client runs the callback before FlushAcks returns.
	failures := make(chan kgo.ShareAckResult, 1000)
	options = append(options, kgo.ShareGroup(name), kgo.ConsumeTopics(name),
		kgo.FetchMaxWait(200*time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				if result.Err != nil {
					failures <- result
				}
			}
		}))
	if mode == "limited" {
		options = append(options, kgo.ShareMaxRecords(7), kgo.ShareMaxRecordsStrict())
	}
	client := must(kgo.NewClient(options...))
	defer client.Close()
	// flush returns the partitions for which an acknowledgement has failed.
	flush := func() map[int32]bool {
		must(0, client.FlushAcks(context.Background()))
		failed := map[int32]bool{}
		for len(failures) > 0 {
			result := <-failures
			fmt.Println("error", result.Err)
			failed[result.Partition] = true
		}
		return failed
	}
	running, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	for {
		fetches := client.PollFetches(running)
		if running.Err() != nil {
			return
		}
		fetches.EachError(func(_ string, _ int32, err error) { fmt.Println("error", err) })
		records := fetches.Records()
		fmt.Println("polled", len(records))
		for _, it := range records {
			fmt.Println("got", it.Partition, it.Offset, it.DeliveryCount(), string(it.Value))
		}
		if mode == "implicit" {
			continue
		}
		if mode == "limited" {
			client.MarkAcks(kgo.AckRenew)
			if len(flush()) == 0 {
				fmt.Println("renewed", len(records))
			}
		}
		for _, record := range records {
			record.Ack(verdict(record))
		}
		failed := flush()
		for _, record := range records {
			if !failed[record.Partition] && verdict(record) != kgo.AckRelease {
				fmt.Println("finished", record.Partition, record.Offset)
			}
		}
	}
}

func administer(admin *kadm.Client, name, call string) {
	ctx := context.Background()
	switch call {
	case "describe":
		group := must(admin.DescribeShareGroups(ctx, name))[name]
		must(0, group.Err)
		fmt.Println(group.GroupState, len(group.Members), group.AssignedPartitions().Topics())
	case "offsets":
		group := must(admin.DescribeShareGroupOffsets(ctx, name))[name]
		must(0, group.Err)
		for _, it := range group.Offsets.Sorted() {
			must(0, it.Err)
			fmt.Printf("%d: start %d, lag %d\n", it.Partition, it.StartOffset, it.Lag)
		}
	case "rewind":
		var offsets kadm.Offsets
		offsets.AddOffset(name, 0, 10, -1)
		must(0, must(admin.AlterShareGroupOffsets(ctx, name, offsets)).Error())
	case "forget":
		must(0, must(admin.DeleteShareGroupOffsets(ctx, name, name)).Error())
	case "delete":
		must(0, must(admin.DeleteGroups(ctx, name)).Error())
	default:
		panic("unknown call " + call)
	}
}
