package main

import (
	"context"
	"maps"
	"slices"

	"github.com/IBM/sarama"
)

type saramaClient struct{ sarama.Client }

func newSarama(brokers []string, version string) saramaClient {
	config := sarama.NewConfig()
	config.Version = must(sarama.ParseKafkaVersion(version))
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewRoundRobinPartitioner
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	return saramaClient{must(sarama.NewClient(brokers, config))}
}

func (c saramaClient) produce(values []string) {
	producer := must(sarama.NewSyncProducerFromClient(c.Client))
	var records []*sarama.ProducerMessage
	for _, value := range values {
		records = append(records, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
	}
	check(producer.SendMessages(records))
	check(producer.Close())
}

func (c saramaClient) consume(count int) {
	member := must(sarama.NewConsumerGroupFromClient(group, c.Client))
	ctx, leave := context.WithCancel(context.Background())
	check(member.Consume(ctx, []string{topic}, handler{count, make(chan *sarama.ConsumerMessage), leave}))
	check(member.Close())
}

// handler takes count records in total from all its partitions.
type handler struct {
	count   int
	records chan *sarama.ConsumerMessage
	leave   context.CancelFunc
}

func (h handler) Setup(session sarama.ConsumerGroupSession) error {
	go func() {
		for range h.count {
			record := <-h.records
			printValue(record.Value)
			session.MarkMessage(record, "")
		}
		session.Commit()
		stayInGroup()
		h.leave()
	}()
	return nil
}

func (h handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for record := range claim.Messages() {
		select {
		case h.records <- record:
		case <-session.Context().Done():
		}
	}
	return nil
}

func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

// lag makes the calls of the scaler "kafka". Without a topic, that scaler uses the topics that have committed offsets.
func (c saramaClient) lag(topics []string) {
	admin := must(sarama.NewClusterAdminFromClient(c.Client))
	if len(topics) == 0 {
		topics = slices.Collect(maps.Keys(must(admin.ListConsumerGroupOffsets(group, nil)).Blocks))
	}
	partitions := map[string][]int32{}
	for _, described := range must(admin.DescribeTopics(topics)) {
		checkCode(described.Err)
		for _, partition := range described.Partitions {
			partitions[described.Name] = append(partitions[described.Name], partition.ID)
		}
	}
	committed := must(admin.ListConsumerGroupOffsets(group, partitions))
	checkCode(committed.Err)
	for name, blocks := range committed.Blocks {
		for index, block := range blocks {
			checkCode(block.Err)
			printOffsets(name, int(index), block.Offset, c.endOffset(name, index))
		}
	}
}

// endOffset sends ListOffsets v1, which the scaler also uses with the newest Kafka version.
func (c saramaClient) endOffset(name string, index int32) int64 {
	request := &sarama.OffsetRequest{Version: 1}
	request.AddBlock(name, index, sarama.OffsetNewest, 1)
	block := must(must(c.Leader(name, index)).GetAvailableOffsets(request)).GetBlock(name, index)
	checkCode(block.Err)
	return block.Offset
}

func checkCode(code sarama.KError) {
	if code != sarama.ErrNoError {
		panic(code)
	}
}
