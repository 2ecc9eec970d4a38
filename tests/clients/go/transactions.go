package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const copied = 10 // records of the source

// kafkajs has no built-in support for franz-go's default codec.
var uncompressed = kgo.ProducerBatchCompression(kgo.NoCompression())

// transactions is franz-go's part of tests/clients/transactions.rs.
func transactions(ctx context.Context, bootstrap, source string, topics []string) {
	if source != "read" {
		writeTransactions(ctx, bootstrap, source, topics[0])
	}
	for _, topic := range topics {
		readTransactions(ctx, bootstrap, topic)
	}
}

func writeTransactions(ctx context.Context, bootstrap, source, target string) {
	begin := func(client *kgo.Client, value string) {
		check(client.BeginTransaction())
		check(client.ProduceSync(ctx, &kgo.Record{Topic: target, Value: []byte(value)}).FirstErr())
	}
	first := transactional(bootstrap, target)
	begin(first, "never")
	check(first.EndTransaction(ctx, kgo.TryAbort))
	first.Close()
	copyAll(ctx, bootstrap, source, target)
	fenced, successor := transactional(bootstrap, target), transactional(bootstrap, target)
	begin(fenced, "fenced")
	begin(successor, "end")
	check(successor.EndTransaction(ctx, kgo.TryCommit))
	err := fenced.EndTransaction(ctx, kgo.TryCommit)
	if !errors.Is(err, kerr.ProducerFenced) && !errors.Is(err, kerr.InvalidProducerEpoch) {
		check(fmt.Errorf("the old producer is not fenced: %w", err))
	}
}

func readTransactions(ctx context.Context, bootstrap, topic string) {
	offsets := map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}
	reader, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ConsumePartitions(offsets),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	check(err)
	for value := ""; value != "end"; {
		fetches := reader.PollFetches(ctx)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			value = string(record.Value)
			fmt.Println(value)
		})
	}
}

func transactional(bootstrap, id string) *kgo.Client {
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.TransactionalID(id), uncompressed)
	check(err)
	return client
}

func copyAll(ctx context.Context, bootstrap, source, target string) {
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(bootstrap), kgo.TransactionalID(target),
		kgo.ConsumerGroup(target+"-copiers"), kgo.ConsumeTopics(source), kgo.RequireStableFetchOffsets(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), uncompressed)
	check(err)
	defer session.Close()
	for count := 0; count < copied; {
		fetches := session.PollFetches(ctx)
		check(fetches.Err())
		check(session.Begin())
		fetches.EachRecord(func(record *kgo.Record) {
			value := append([]byte("copy of "), record.Value...)
			session.Produce(ctx, &kgo.Record{Topic: target, Value: value}, func(_ *kgo.Record, err error) { check(err) })
		})
		isCommitted, err := session.End(ctx, kgo.TryCommit)
		check(err)
		if isCommitted {
			count += fetches.NumRecords()
		}
	}
}
