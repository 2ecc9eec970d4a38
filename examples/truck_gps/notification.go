package main

import (
	"context"
	"flag"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
)

// notification reports every position over the speed limit.
//
// Each position can be checked independently, so the members form a share group. The brokers deliver each record to one member,
// regardless of the numbers of members and partitions. An unacknowledged record is redelivered to another member.
func notification(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("notification", flag.ContinueOnError)
	limit := flags.Float64("limit", 100, "speed in km/h above which a truck is reported")
	if err := flags.Parse(args); err != nil {
		return err
	}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(bootstrapServers()...),
		kgo.ClientID("notification"),
		kgo.ShareGroup("notification"),
		kgo.ConsumeTopics(topic),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	)
	if err != nil {
		return err
	}
	defer client.Close()
	for handled := 0; ; {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return nil
		}
		fetches.EachError(func(topic string, partition int32, err error) {
			fmt.Fprintf(os.Stderr, "notification: %s-%d: %v\n", topic, partition, err)
		})
		fetches.EachRecord(func(record *kgo.Record) {
			line, verdict := judge(record, *limit)
			fmt.Print(line)
			record.Ack(verdict)
			if handled++; handled%100 == 1 {
				fmt.Printf("worked group=notification member=%s records=%d\n", memberName(), handled)
			}
		})
	}
}

// judge returns the line to print for a record, if any. An invalid record is rejected, because no member could process it.
func judge(record *kgo.Record, limitKmh float64) (string, kgo.AckStatus) {
	place := fmt.Sprintf("partition=%d offset=%d", record.Partition, record.Offset)
	switch position, err := parsePosition(record.Value); {
	case err != nil:
		return fmt.Sprintf("rejected %s: %v\n", place, err), kgo.AckReject
	case position.SpeedKmh > limitKmh:
		return fmt.Sprintf("notification %s limit=%.0f %s\n", position, limitKmh, place), kgo.AckAccept
	default:
		return "", kgo.AckAccept
	}
}
