// The clients for bench/src/rows/groups.rs. Each measurement prints its results on one line.

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func groupProducer(bootstrap, topic string) *kgo.Client {
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0),
		kgo.ProducerBatchMaxBytes(16384), kgo.RecordPartitioner(kgo.ManualPartitioner()), uncompressed)
	check(err)
	return client
}

// stamp writes a 100-byte record that contains the current time to each partition.
func stamp(producer *kgo.Client, partitions int) {
	for partition := range int32(partitions) {
		value := binary.BigEndian.AppendUint64(make([]byte, 0, 100), uint64(time.Now().UnixNano()))[:100]
		producer.Produce(context.Background(), &kgo.Record{Partition: partition, Value: value}, func(_ *kgo.Record, err error) { check(err) })
	}
}

func ageMs(record *kgo.Record) float64 {
	return time.Since(time.Unix(0, int64(binary.BigEndian.Uint64(record.Value)))).Seconds() * 1000
}

func await(what string, holds func() bool) {
	for end := time.Now().Add(commandTimeout); !holds(); time.Sleep(5 * time.Millisecond) {
		expect(time.Now().Before(end), what)
	}
}

// reading is the consumption state of a partition during one rebalance.
type reading struct {
	owner    int // 0 until the current owner has read from the partition
	next     int64
	oldestMs float64
}

type rebalancing struct {
	sync.Mutex
	bootstrap, topic, protocol string
	partitions                 []reading
}

// start adds a member and returns a function that closes its connections permanently.
func (r *rebalancing) start(member int) func() {
	alive, kill := context.WithCancel(context.Background())
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		connection, err := new(net.Dialer).DialContext(alive, network, address)
		if err == nil {
			context.AfterFunc(alive, func() { connection.Close() })
		}
		return connection, err
	}
	revoked := func(_ context.Context, _ *kgo.Client, lost map[string][]int32) {
		r.Lock()
		defer r.Unlock()
		for _, index := range lost[r.topic] {
			if r.partitions[index].owner == member {
				r.partitions[index].owner = 0
			}
		}
	}
	client := inGroup(r.bootstrap, r.topic, r.protocol, kgo.Dialer(dial), kgo.OnPartitionsRevoked(revoked))
	go func() {
		for alive.Err() == nil {
			client.PollFetches(alive).EachRecord(func(record *kgo.Record) {
				r.Lock()
				defer r.Unlock()
				if partition := &r.partitions[record.Partition]; record.Offset >= partition.next {
					*partition = reading{member, record.Offset + 1, max(partition.oldestMs, ageMs(record))}
				}
			})
		}
	}()
	return kill
}

// settle waits until the members from first to last each read an equal share of the partitions. It returns the elapsed seconds,
// and the maximum record age in the partitions that kept their owner.
func (r *rebalancing) settle(first, last int) (seconds, pauseMs float64) {
	begun := time.Now()
	r.Lock()
	before := slices.Clone(r.partitions)
	for index := range r.partitions {
		r.partitions[index].oldestMs = 0
	}
	r.Unlock()
	await("a group that reads all partitions", func() bool {
		r.Lock()
		defer r.Unlock()
		shares := make([]int, len(r.partitions))
		for index, partition := range r.partitions {
			shares[partition.owner]++
			if partition.owner == before[index].owner {
				pauseMs = max(pauseMs, partition.oldestMs)
			}
		}
		others, own := slices.Concat(shares[:first], shares[last+1:]), shares[first:last+1]
		return slices.Max(others) == 0 && slices.Max(own)-slices.Min(own) <= 1
	})
	return time.Since(begun).Seconds(), pauseMs
}

// measureRebalances prints the rebalance time after a member joins and after a member crashes, and the longest pause.
func measureRebalances(bootstrap, topic, protocol string, members, partitions int) {
	producer := groupProducer(bootstrap, topic)
	go func() {
		for range time.Tick(200 * time.Millisecond) {
			stamp(producer, partitions)
		}
	}()
	group := rebalancing{bootstrap: bootstrap, topic: topic, protocol: protocol, partitions: make([]reading, partitions)}
	kill := group.start(1)
	for member := 2; member <= members; member++ {
		group.start(member)
	}
	group.settle(1, members)
	// The members have just sent a heartbeat. Start the new member half a heartbeat interval later.
	time.Sleep(map[string]time.Duration{"classic": 1500, "consumer": 2500}[protocol] * time.Millisecond)
	group.start(members + 1)
	started, startPause := group.settle(1, members+1)
	kill()
	died, deathPause := group.settle(2, members+1)
	fmt.Println(started, died, max(startPause, deathPause))
}

// measureSharing prints the accepted records per second while a producer writes at full speed, the total number of records, and
// the p50 and p99 delivery latency in milliseconds at one record per millisecond.
func measureSharing(bootstrap, topic string, members, partitions int) {
	var accepted, working atomic.Int64
	var isPaced atomic.Bool
	ages := make(chan float64, 100_000)
	for range members {
		client, begin := inGroup(bootstrap, topic, "share", kgo.FetchMaxWait(500*time.Millisecond)), sync.OnceFunc(func() { working.Add(1) })
		go func() {
			for {
				client.PollFetches(context.Background()).EachRecord(func(record *kgo.Record) {
					begin()
					if isPaced.Load() {
						ages <- ageMs(record)
					}
					record.Ack(kgo.AckAccept)
					accepted.Add(1)
				})
			}
		}()
	}
	producer := groupProducer(bootstrap, topic)
	await("members that get records", func() bool {
		stamp(producer, partitions)
		return working.Load() == int64(members)
	})
	var rate float64
	// The first round warms up.
	for _, records := range []int{1_000_000, 2_000_000} {
		begun, goal := time.Now(), accepted.Load()+int64(records)
		for range records / partitions {
			stamp(producer, partitions)
		}
		await("all records", func() bool { return accepted.Load() >= goal })
		rate = float64(records) / time.Since(begun).Seconds()
	}
	time.Sleep(time.Second)
	isPaced.Store(true)
	for tick := time.Tick(time.Duration(partitions) * time.Millisecond); len(ages) < 8000; <-tick {
		stamp(producer, partitions)
	}
	sorted := make([]float64, len(ages))
	for index := range sorted {
		sorted[index] = <-ages
	}
	slices.Sort(sorted)
	fmt.Println(rate, accepted.Load(), sorted[len(sorted)/2], sorted[len(sorted)*99/100])
}
