// Starts the image in the argument with Go's Testcontainers module for Kafka. A record must then
// reach a consumer group.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/modules/kafka"
	"github.com/twmb/franz-go/pkg/kgo"
)

func roundTrip(ctx context.Context, brokers []string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.AllowAutoTopicCreation(),
		kgo.ConsumerGroup("readers"), kgo.ConsumeTopics("orders"))
	if err != nil {
		return err
	}
	defer client.Close()
	sent := &kgo.Record{Topic: "orders", Value: []byte("tea")}
	if err := client.ProduceSync(ctx, sent).FirstErr(); err != nil {
		return err
	}
	fetches := client.PollRecords(ctx, 1)
	if records := fetches.Records(); len(records) != 1 || string(records[0].Value) != "tea" {
		return fmt.Errorf("the consumer got %v (%v)", records, fetches.Err())
	}
	return nil
}

func run(image string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	container, err := kafka.Run(ctx, image, kafka.WithClusterID("test-cluster"))
	defer func() { err = errors.Join(err, testcontainers.TerminateContainer(container)) }()
	if err != nil {
		return err
	}
	brokers, err := container.Brokers(ctx)
	if err != nil {
		return err
	}
	return roundTrip(ctx, brokers)
}

func main() {
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}
