package main

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// followPartition prints the committed values of partition 0, from its start or from a timestamp, until it is killed.
func followPartition(bootstrap, topic string, timestamp []int) {
	from := kgo.NewOffset().AtStart()
	if len(timestamp) > 0 {
		from = kgo.NewOffset().AfterMilli(int64(timestamp[0]))
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: from}}))
	check(err)
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	}
}
