// A group member that uses franz-go. tests/cluster/members.rs describes its arguments and output.

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// inGroup creates a member of the group that is named after the topic. Classic members use the range assignor, which is the
// default in other clients.
func inGroup(bootstrap, topic, protocol string, more ...kgo.Opt) *kgo.Client {
	options := map[string][]kgo.Opt{
		"classic":  {kgo.ConsumerGroup(topic), kgo.Balancers(kgo.RangeBalancer()), kgo.SessionTimeout(12 * time.Second)},
		"consumer": {kgo.ConsumerGroup(topic), kgo.ServerSideBalancer()},
		"share":    {kgo.ShareGroup(topic)},
	}[protocol]
	options = append(options, kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumeTopics(topic))
	client, err := kgo.NewClient(append(options, more...)...)
	check(err)
	return client
}

func joined(bootstrap, topic, protocol string) {
	running, stop := context.WithCancel(context.Background())
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	if protocol == "share" {
		shareWork(running, bootstrap, topic)
		return
	}
	report := func(event string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			for _, partition := range partitions[topic] {
				fmt.Println(event, partition, time.Now().UnixMicro())
			}
		}
	}
	client := inGroup(bootstrap, topic, protocol, kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.AutoCommitInterval(200*time.Millisecond), kgo.MetadataMinAge(250*time.Millisecond), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.OnPartitionsAssigned(report("gets")), kgo.OnPartitionsRevoked(report("loses")), kgo.OnPartitionsLost(report("loses")))
	defer client.Close()
	for running.Err() == nil {
		client.PollFetches(running).EachRecord(func(record *kgo.Record) { fmt.Println("reads", record.Partition, record.Offset) })
	}
}

func shareWork(running context.Context, bootstrap, topic string) {
	var hasFailed atomic.Bool
	client := inGroup(bootstrap, topic, "share", kgo.ShareMaxRecords(10), kgo.FetchMaxWait(200*time.Millisecond),
		kgo.MetadataMinAge(250*time.Millisecond), kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			hasFailed.CompareAndSwap(false, !results.Ok())
		}))
	defer client.Close()
	for running.Err() == nil {
		var accepted []*kgo.Record
		client.PollFetches(running).EachRecord(func(record *kgo.Record) {
			fmt.Println("reads", record.Partition, record.Offset)
			time.Sleep(15 * time.Millisecond)
			if string(record.Value) == "poison" {
				record.Ack(kgo.AckRelease)
				return
			}
			record.Ack(kgo.AckAccept)
			accepted = append(accepted, record)
		})
		if client.FlushAcks(running) == nil && !hasFailed.Swap(false) {
			for _, record := range accepted {
				fmt.Println("accepted", record.Partition, record.Offset)
			}
		}
	}
}
