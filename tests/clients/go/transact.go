package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// This file prints the lines that tests/checker/transactions/history.rs parses.

const (
	transactionTimeout = 15 * time.Second
	sessions           = 10000 // per transactional id

	// A rejected batch waits for a metadata refresh, which franz-go by default does only every few seconds.
	soon = 100 * time.Millisecond
)

// One process of the checker's transactional workload: its topics and the ids of its producers.
type transactor struct {
	*history
	seeds         []string
	target        target
	copies        string
	first         int // the first transactional id
	session       int // the first session number of this process
	copiers, rate int
	isSucceeded   atomic.Bool // set by SIGUSR1: another process with the same ids has replaced this one
}

func newTransactor(bootstrap string, target target, copies string, numbers []int) *transactor {
	return &transactor{
		history: newHistory(), seeds: strings.Split(bootstrap, ","), target: target, copies: copies,
		first: numbers[0], session: numbers[1], copiers: numbers[3], rate: numbers[4],
	}
}

// Writes, reads and copies in transactions until it is interrupted. If another process has replaced this one, it continues
// until it is fenced.
func transacted(bootstrap string, target target, copies string, numbers []int) {
	running, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	t := newTransactor(bootstrap, target, copies, numbers)
	succeeded := make(chan os.Signal, 1)
	signal.Notify(succeeded, syscall.SIGUSR1)
	go func() {
		<-succeeded
		t.isSucceeded.Store(true)
	}()
	var working sync.WaitGroup
	for number := range numbers[2] {
		working.Go(func() { t.write(running, t.first+number) })
	}
	for number := range t.copiers {
		working.Go(func() { t.copy(running, number, nil) })
	}
	working.Wait()
	t.flush()
}

func now() int64 { return time.Now().UnixMilli() }

// Writes with consecutive sessions of one transactional id.
func (t *transactor) write(running context.Context, id int) {
	reader := t.reader(kgo.NewOffset().AtEnd())
	defer reader.Close()
	first := id*sessions + t.session
	for writer := first; running.Err() == nil; writer++ {
		err := t.writeSession(running, reader, first, writer)
		fmt.Fprintf(os.Stderr, "writer %d ends: %v\n", writer, err)
		if t.isSucceeded.Load() {
			return
		}
	}
}

func (t *transactor) reader(from kgo.Offset) *kgo.Client {
	offsets := map[int32]kgo.Offset{}
	for partition := range int32(t.target.partitions) {
		offsets[partition] = from
	}
	reader, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{t.target.name: offsets}))
	check(err)
	return reader
}

// Returns an error when the session cannot continue. The outcome of its last transaction is then unknown.
func (t *transactor) writeSession(running context.Context, reader *kgo.Client, watcher, writer int) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...), kgo.AlwaysRetryEOF(), kgo.UnknownTopicRetries(-1),
		kgo.TransactionalID(fmt.Sprintf("%s-%d", t.target.name, writer/sessions)), kgo.TransactionTimeout(transactionTimeout),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(soon))
	check(err)
	defer client.Close()
	if _, _, err := client.ProducerID(running); err != nil {
		// Without a pause, a dead cluster uses up the session numbers of this process and of its successor.
		time.Sleep(time.Second)
		return err
	}
	t.note("i %d %d\n", writer, now())
	random := rand.New(rand.NewSource(int64(writer)))
	number := 0
	for transaction := 1; running.Err() == nil; transaction++ {
		check(client.BeginTransaction())
		t.note("b %d %d %d\n", writer, transaction, now())
		var failed atomic.Bool
		for range 1 + random.Intn(5) {
			number++
			partition := int32(random.Intn(t.target.partitions))
			t.note("w %d %d %d %d\n", writer, transaction, number, partition)
			value := fmt.Appendf(nil, "%d %d %d", writer, transaction, number)
			client.Produce(context.Background(), &kgo.Record{Topic: t.target.name, Partition: partition, Value: value},
				func(_ *kgo.Record, err error) {
					if err != nil {
						failed.Store(true)
					}
				})
		}
		if random.Intn(4) == 0 {
			looking, cancel := context.WithTimeout(running, time.Duration(random.Intn(50))*time.Millisecond)
			t.look(reader.PollRecords(looking, 100), watcher)
			cancel()
		}
		if err := t.decide(client, writer, transaction, random.Intn(5) == 0, &failed); err != nil {
			return err
		}
		time.Sleep(time.Duration(random.Intn(2000/t.rate)) * time.Millisecond)
	}
	return nil
}

func (t *transactor) decide(client *kgo.Client, writer, transaction int, abort bool, failed *atomic.Bool) error {
	if !abort {
		if err := client.Flush(context.Background()); err != nil {
			return err
		}
	}
	if abort || failed.Load() {
		if err := client.AbortBufferedRecords(context.Background()); err != nil {
			return err
		}
		return client.EndTransaction(context.Background(), kgo.TryAbort)
	}
	t.note("c %d %d %d\n", writer, transaction, now())
	t.flush()
	if err := client.EndTransaction(context.Background(), kgo.TryCommit); err != nil {
		return err
	}
	t.note("o %d %d\n", writer, transaction)
	return nil
}

// Logs the transactional records that a `read_committed` reader receives.
func (t *transactor) look(fetches kgo.Fetches, reader int) {
	at := now()
	fetches.EachRecord(func(record *kgo.Record) {
		var writer, transaction, number int64
		if _, err := fmt.Sscanf(string(record.Value), "%d %d %d", &writer, &transaction, &number); err != nil {
			writer, transaction, number = 0, 0, 0
		}
		t.note("v %d %d %d %d %d %d %d\n", reader, record.Partition, record.Offset, writer, transaction, number, at)
	})
}

// Copies committed records together with the group's offsets, until it is interrupted or has copied everything before `ends`.
func (t *transactor) copy(running context.Context, number int, ends map[int32]int64) {
	for running.Err() == nil {
		err := t.copySession(running, number, ends)
		if err == nil {
			return
		}
		fmt.Fprintf(os.Stderr, "copier %d: %v\n", number, err)
		if t.isSucceeded.Load() {
			return
		}
	}
}

func (t *transactor) copySession(running context.Context, number int, ends map[int32]int64) error {
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(t.seeds...), kgo.AlwaysRetryEOF(), kgo.UnknownTopicRetries(-1),
		kgo.TransactionalID(fmt.Sprintf("%s-%d", t.copies, number)), kgo.TransactionTimeout(transactionTimeout),
		kgo.ConsumerGroup(t.copies), kgo.ConsumeTopics(t.target.name), kgo.Balancers(kgo.RangeBalancer()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.SessionTimeout(6*time.Second),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(soon))
	check(err)
	defer session.Close()
	for running.Err() == nil {
		if ends != nil && t.hasCopied(running, session.Client(), ends) {
			return nil
		}
		polling, cancel := context.WithTimeout(running, 500*time.Millisecond)
		fetches := session.PollRecords(polling, 200)
		cancel()
		if fetches.NumRecords() == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			return err
		}
		var copies []*kgo.Record
		fetches.EachRecord(func(record *kgo.Record) {
			value := fmt.Appendf(nil, "%d %d", record.Partition, record.Offset)
			copies = append(copies, &kgo.Record{Topic: t.copies, Partition: record.Partition, Value: value})
		})
		// franz-go would commit the offsets without the rejected records. The next session aborts the transaction.
		if err := session.ProduceSync(context.Background(), copies...).FirstErr(); err != nil {
			return fmt.Errorf("copies were rejected: %w", err)
		}
		isCommitted, err := session.End(context.Background(), kgo.TryCommit)
		if err != nil {
			return err
		}
		if isCommitted {
			t.note("p %d %d\n", t.first, fetches.NumRecords())
		}
	}
	return running.Err()
}

// Reports whether the group's committed offsets have reached `ends`.
func (t *transactor) hasCopied(running context.Context, client *kgo.Client, ends map[int32]int64) bool {
	asking, cancel := context.WithTimeout(running, 5*time.Second)
	defer cancel()
	committed, err := kadm.NewClient(client).FetchOffsets(asking, t.copies)
	if err != nil || committed.Error() != nil {
		return false
	}
	for partition, end := range ends {
		if offset, isKnown := committed.Lookup(t.target.name, partition); end > 0 && (!isKnown || offset.At < end) {
			return false
		}
	}
	return true
}

// Waits until no transaction is open, copies the remaining records, and logs the group's committed offsets.
func settled(bootstrap string, target target, copies string, numbers []int) {
	deadline, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	t := newTransactor(bootstrap, target, copies, numbers)
	client, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...))
	check(err)
	defer client.Close()
	ends := map[int32]int64{}
	for partition := range t.committedEnds(deadline, client, target) {
		ends[partition] = 0
	}
	t.readCommitted(deadline, target, client, func(record *kgo.Record) { ends[record.Partition] = record.Offset + 1 })
	t.copy(deadline, t.copiers, ends)
	if deadline.Err() != nil {
		t.note("z %d\n", t.first)
	}
	committed, err := kadm.NewClient(client).FetchOffsets(context.Background(), copies)
	check(err)
	committed.Each(func(offset kadm.OffsetResponse) { t.note("g %d %d %d\n", t.first, offset.Partition, offset.At) })
	t.flush()
}

// Reads and logs all committed records and their copies as an auditor.
func auditedTransactions(bootstrap string, target target, copies string, numbers []int) {
	deadline, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	t := newTransactor(bootstrap, target, copies, numbers)
	client, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...))
	check(err)
	defer client.Close()
	reader := t.session
	t.readCommitted(deadline, target, client, func(record *kgo.Record) {
		t.look(kgo.Fetches{{Topics: []kgo.FetchTopic{{Partitions: []kgo.FetchPartition{{Records: []*kgo.Record{record}}}}}}}, reader)
	})
	target.name = copies
	t.readCommitted(deadline, target, client, func(record *kgo.Record) {
		var partition, offset int64
		_, err := fmt.Sscanf(string(record.Value), "%d %d", &partition, &offset)
		check(err)
		t.note("y %d %d %d %d\n", reader, t.first, partition, offset)
	})
	t.flush()
}

// Returns the last stable offset of every partition once no transaction is open. Logs `u` for partitions where one stays open.
func (t *transactor) committedEnds(deadline context.Context, client *kgo.Client, target target) map[int32]int64 {
	admin := kadm.NewClient(client)
	waiting, cancel := context.WithTimeout(deadline, 90*time.Second)
	defer cancel()
	ends := map[int32]int64{}
	for open := []int32{}; ; time.Sleep(200 * time.Millisecond) {
		committed, err := admin.ListCommittedOffsets(deadline, target.name)
		all, err2 := admin.ListEndOffsets(deadline, target.name)
		if err = errors.Join(err, err2, committed.Error(), all.Error()); err == nil {
			open = open[:0]
			all.Each(func(end kadm.ListedOffset) {
				stable, _ := committed.Lookup(target.name, end.Partition)
				ends[end.Partition] = stable.Offset
				if stable.Offset < end.Offset {
					open = append(open, end.Partition)
				}
			})
			if len(ends) == target.partitions && len(open) == 0 {
				return ends
			}
		}
		if waiting.Err() != nil {
			check(err)
			for _, partition := range open {
				t.note("u %d %d\n", t.first, partition)
			}
			return ends
		}
	}
}

// Reads every partition from its start to its current last stable offset.
func (t *transactor) readCommitted(deadline context.Context, target target, client *kgo.Client, take func(*kgo.Record)) {
	open, offsets := map[int32]int64{}, map[int32]kgo.Offset{}
	for partition, end := range t.committedEnds(deadline, client, target) {
		if end > 0 {
			open[partition], offsets[partition] = end, kgo.NewOffset().At(0)
		}
	}
	// Control records show the reader's progress when the last transaction was aborted.
	reader, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{target.name: offsets}))
	check(err)
	defer reader.Close()
	for len(open) > 0 {
		reader.PollFetches(deadline).EachRecord(func(record *kgo.Record) {
			if !record.Attrs.IsControl() {
				take(record)
			}
			if record.Offset+1 >= open[record.Partition] {
				delete(open, record.Partition)
			}
		})
		check(deadline.Err())
	}
}
