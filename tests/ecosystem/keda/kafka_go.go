package main

import (
	"context"
	"log"
	"slices"
	"time"

	"github.com/segmentio/kafka-go"
)

type kafkaGo struct{ brokers []string }

func (k kafkaGo) produce(values []string) {
	writer := kafka.Writer{Addr: kafka.TCP(k.brokers...), Topic: topic, RequiredAcks: kafka.RequireAll, BatchTimeout: time.Millisecond}
	var records []kafka.Message
	for _, value := range values {
		records = append(records, kafka.Message{Value: []byte(value)})
	}
	check(writer.WriteMessages(context.Background(), records...))
	check(writer.Close())
}

func (k kafkaGo) consume(count int) {
	// Close waits for the last fetch, which takes 10 seconds by default.
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: k.brokers, GroupID: group, Topic: topic, MaxWait: time.Second})
	for range count {
		printValue(must(reader.ReadMessage(context.Background())).Value)
	}
	stayInGroup()
	check(reader.Close())
}

// lag makes the calls of the scaler "apache-kafka". Without a topic, that scaler requires a member, and then uses all topics.
func (k kafkaGo) lag(topics []string) {
	ctx, client := context.Background(), kafka.Client{Addr: kafka.TCP(k.brokers...)}
	if len(topics) == 0 {
		described := must(client.DescribeGroups(ctx, &kafka.DescribeGroupsRequest{GroupIDs: []string{group}})).Groups[0]
		if len(described.Members) == 0 {
			log.Fatalf("the group has no member: %+v", described)
		}
	}
	partitions, bounds := map[string][]int{}, map[string][]kafka.OffsetRequest{}
	for _, listed := range must(client.Metadata(ctx, &kafka.MetadataRequest{})).Topics {
		// kafka-go sends ListOffsets for an internal topic to any broker. The scaler ignores the resulting errors.
		if listed.Internal || len(topics) > 0 && !slices.Contains(topics, listed.Name) {
			// The scaler's OffsetFetch also names the other topics, without partitions.
			partitions[listed.Name] = []int{}
			continue
		}
		for _, partition := range listed.Partitions {
			partitions[listed.Name] = append(partitions[listed.Name], partition.ID)
			bounds[listed.Name] = append(bounds[listed.Name], kafka.FirstOffsetOf(partition.ID), kafka.LastOffsetOf(partition.ID))
		}
	}
	committed := must(client.OffsetFetch(ctx, &kafka.OffsetFetchRequest{GroupID: group, Topics: partitions}))
	check(committed.Error)
	for name, offsets := range must(client.ListOffsets(ctx, &kafka.ListOffsetsRequest{Topics: bounds})).Topics {
		ends := map[int]int64{}
		for _, partition := range offsets {
			check(partition.Error)
			ends[partition.Partition] = partition.LastOffset
		}
		for _, partition := range committed.Topics[name] {
			check(partition.Error)
			printOffsets(name, partition.Partition, partition.CommittedOffset, ends[partition.Partition])
		}
	}
}
