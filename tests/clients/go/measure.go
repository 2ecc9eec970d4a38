package main

import (
	"context"
	"fmt"
	"math"
	"math/rand"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Runs the transactional workloads of bench/src/rows/transactions.rs. Each mode prints the number of transactions and records,
// the elapsed seconds, and the p50 and p99 commit latency in milliseconds.
func measured(bootstrap, topic, mode string, seconds, producers int) {
	switch mode {
	case "interval": // one commit every 100 ms
		measureWrites(bootstrap, topic, seconds, producers, 100*time.Millisecond, 0)
	case "single": // one record per transaction
		measureWrites(bootstrap, topic, seconds, producers, 0, 0)
	case "paced": // like "single", limited to 400 transactions per second in total
		measureWrites(bootstrap, topic, seconds, producers, 0, time.Duration(producers)*time.Second/400)
	case "copy":
		measureCopies(bootstrap, topic, seconds, producers)
	case "begin":
		begin(bootstrap, producers)
	default:
		check(fmt.Errorf("unknown mode %s", mode))
	}
}

type figures struct {
	mutex                 sync.Mutex
	commits               []time.Duration
	records, transactions atomic.Int64
}

func (f *figures) commit(client *kgo.Client, records int64) {
	started := time.Now()
	check(client.EndTransaction(context.Background(), kgo.TryCommit))
	f.note(time.Since(started), records)
}

func (f *figures) note(took time.Duration, records int64) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	f.commits = append(f.commits, took)
	f.records.Add(records)
	f.transactions.Add(1)
}

func (f *figures) print(took time.Duration) {
	slices.Sort(f.commits)
	at := func(part float64) float64 {
		index := int(math.Ceil(part*float64(len(f.commits)))) - 1
		return float64(f.commits[max(index, 0)].Microseconds()) / 1000
	}
	fmt.Println(f.transactions.Load(), f.records.Load(), took.Seconds(), at(0.5), at(0.99))
}

func measureWrites(bootstrap, topic string, seconds, producers int, interval, pause time.Duration) {
	clients := make([]*kgo.Client, producers)
	var starting sync.WaitGroup
	room := make(chan struct{}, 64)
	for number := range clients {
		starting.Go(func() {
			room <- struct{}{}
			defer func() { <-room }()
			client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.DefaultProduceTopic(topic),
				kgo.TransactionalID(fmt.Sprintf("%s-%d", topic, number)), kgo.MetadataMinAge(soon),
				kgo.ProducerLinger(0))
			check(err)
			_, _, err = client.ProducerID(context.Background())
			check(err)
			clients[number] = client
		})
	}
	starting.Wait()
	f, started := &figures{}, time.Now()
	end := started.Add(time.Duration(seconds) * time.Second)
	var working sync.WaitGroup
	for _, client := range clients {
		working.Go(func() {
			next := started.Add(time.Duration(rand.Int63n(int64(pause) + 1)))
			for ; time.Now().Before(end); next = next.Add(pause) {
				time.Sleep(time.Until(next))
				writeFor(f, client, interval)
			}
		})
	}
	working.Wait()
	f.print(time.Since(started))
}

// Runs one transaction that produces for the length of the interval, and at least one record.
func writeFor(f *figures, client *kgo.Client, interval time.Duration) {
	value := make([]byte, 100)
	check(client.BeginTransaction())
	records := int64(0)
	for until := time.Now().Add(interval); records == 0 || time.Now().Before(until); records++ {
		client.Produce(context.Background(), &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(context.Background()))
	f.commit(client, records)
}

// Fills a topic and copies it in transactions that also commit the group's offsets.
func measureCopies(bootstrap, topic string, seconds, copiers int) {
	const filled = 2_000_000
	filler, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.DefaultProduceTopic(topic))
	check(err)
	value := make([]byte, 100)
	for range filled {
		filler.Produce(context.Background(), &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { check(err) })
	}
	check(filler.Flush(context.Background()))
	filler.Close()
	f, started := &figures{}, time.Now()
	running, cancel := context.WithTimeout(context.Background(), time.Duration(seconds)*time.Second)
	defer cancel()
	var working sync.WaitGroup
	for number := range copiers {
		working.Go(func() { copyFor(running, f, bootstrap, topic, number) })
	}
	working.Wait()
	f.print(time.Since(started))
}

func copyFor(running context.Context, f *figures, bootstrap, topic string, number int) {
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(bootstrap), kgo.ConsumerGroup(topic),
		kgo.ConsumeTopics(topic), kgo.TransactionalID(fmt.Sprintf("%s-copier-%d", topic, number)),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets(), kgo.MetadataMinAge(soon),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.ProducerLinger(0))
	check(err)
	defer session.Close()
	for running.Err() == nil {
		fetches := session.PollRecords(running, 500)
		if fetches.NumRecords() == 0 {
			continue
		}
		check(session.Begin())
		fetches.EachRecord(func(record *kgo.Record) {
			session.Produce(context.Background(), &kgo.Record{Topic: topic + "-copies", Value: record.Value}, nil)
		})
		started := time.Now()
		isCommitted, err := session.End(context.Background(), kgo.TryCommit)
		check(err)
		if isCommitted {
			f.note(time.Since(started), int64(fetches.NumRecords()))
		}
	}
}

// Initializes the given number of transactional ids, retrying until the coordinator accepts each one.
func begin(bootstrap string, ids int) {
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.AlwaysRetryEOF())
	check(err)
	defer client.Close()
	deadline, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	started := time.Now()
	numbers := make(chan int)
	var working sync.WaitGroup
	for range 64 {
		working.Go(func() {
			for number := range numbers {
				request := kmsg.NewPtrInitProducerIDRequest()
				request.TransactionalID = kmsg.StringPtr(fmt.Sprintf("id-%d", number))
				request.TransactionTimeoutMillis = 60_000
				for {
					answer, err := request.RequestWith(deadline, client)
					if err == nil && kerr.ErrorForCode(answer.ErrorCode) == nil {
						break
					}
					check(deadline.Err())
					time.Sleep(time.Millisecond)
				}
			}
		})
	}
	for number := range ids {
		numbers <- number
	}
	close(numbers)
	working.Wait()
	fmt.Println(ids, 0, time.Since(started).Seconds(), 0, 0)
}
