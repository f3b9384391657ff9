package main

import (
	"fmt"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func kaf(client sarama.Client, admin sarama.ClusterAdmin) {
	sees("kaf: node ls", "3 true", func() []any {
		brokers, controller, err := admin.DescribeCluster()
		return []any{len(must(brokers, err)), controller > 0}
	})
	check(admin.CreateTopic("orders", &sarama.TopicDetail{NumPartitions: 2, ReplicationFactor: 3}, false))
	check(admin.CreatePartitions("orders", 3, nil, false))
	sees("kaf: topic create, update, set-config, ls", "3 3 86400000", func() []any {
		check(admin.AlterConfig(sarama.TopicResource, "orders", map[string]*string{"retention.ms": new("86400000")}, false))
		topic := must(admin.ListTopics())["orders"]
		check(client.RefreshMetadata("orders"))
		return []any{len(must(client.Partitions("orders"))), topic.ReplicationFactor, *topic.ConfigEntries["retention.ms"]}
	})
	producer := must(sarama.NewSyncProducerFromClient(client))
	for n := range int32(30) {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: "orders", Partition: n % 3, Value: sarama.StringEncoder(fmt.Sprint(n))})
		check(err)
	}
	sees("kaf: produce, consume --tail 1", "29", func() []any {
		last := must(client.GetOffset("orders", 2, sarama.OffsetNewest)) - 1
		reader := must(must(sarama.NewConsumerFromClient(client)).ConsumePartition("orders", 2, last))
		defer reader.AsyncClose()
		return []any{string((<-reader.Messages()).Value)}
	})
}

func kafkaExporter(client sarama.Client, admin sarama.ClusterAdmin) {
	sees("kafka_exporter: ISR and offsets of all partitions, internal ones too", "map[__consumer_offsets:true orders:true] 30", func() []any {
		check(client.RefreshMetadata())
		inSync, records := map[string]bool{}, map[string]int64{}
		for _, topic := range must(client.Topics()) {
			inSync[topic] = true
			for _, at := range must(client.Partitions(topic)) {
				inSync[topic] = inSync[topic] && len(must(client.InSyncReplicas(topic, at))) == 3
				records[topic] += must(client.GetOffset(topic, at, sarama.OffsetNewest)) - must(client.GetOffset(topic, at, sarama.OffsetOldest))
			}
		}
		return []any{inSync, records["orders"]}
	})
	sees("kafka_exporter: groups, members and commits, in old versions of the APIs", "map[billing:consumer] Stable 4 4 4", func() []any {
		broker := must(client.Coordinator("billing"))
		group := must(broker.DescribeGroups(&sarama.DescribeGroupsRequest{Groups: []string{"billing"}})).Groups[0]
		request := &sarama.OffsetFetchRequest{ConsumerGroup: "billing", Version: 1}
		for _, member := range group.Members {
			for _, at := range must(member.GetMemberAssignment()).Topics["orders"] {
				request.AddPartition("orders", at)
			}
		}
		seen := []any{must(admin.ListConsumerGroups()), group.State}
		for _, block := range must(broker.FetchOffset(request)).Blocks["orders"] {
			seen = append(seen, block.Offset)
		}
		return seen
	})
}

// Burrow knows the versions up to 3 of both kinds of value. kmsg decodes them here, as in kminion.
func burrow(client sarama.Client) {
	messages, consumer := make(chan *sarama.ConsumerMessage, 1000), must(sarama.NewConsumerFromClient(client))
	for _, at := range must(client.Partitions("__consumer_offsets")) {
		reader := must(consumer.ConsumePartition("__consumer_offsets", at, sarama.OffsetOldest))
		defer reader.AsyncClose()
		go func() {
			for message := range reader.Messages() {
				messages <- message
			}
		}()
	}
	commits, owner, versions := map[string]int64{}, "", map[int16]bool{}
	want := "map[billing/orders/0:4 billing/orders/1:4 billing/orders/2:4] biller /127.0.0.1 3 map[3:true]"
	sees("Burrow: commits and owners from __consumer_offsets", want, func() []any {
		for len(messages) > 0 {
			switch message := <-messages; message.Key[1] {
			case 0, 1:
				key, value := kmsg.NewOffsetCommitKey(), kmsg.NewOffsetCommitValue()
				check(key.ReadFrom(message.Key))
				check(value.ReadFrom(message.Value))
				versions[value.Version] = true
				if time.Since(time.UnixMilli(value.CommitTimestamp)).Abs() < time.Hour {
					commits[fmt.Sprint(key.Group, "/", key.Topic, "/", key.Partition)] = value.Offset
				}
			case 2:
				value, assigned := kmsg.NewGroupMetadataValue(), kmsg.NewConsumerMemberAssignment()
				check(value.ReadFrom(message.Value))
				versions[value.Version] = true
				for _, member := range value.Members {
					check(assigned.ReadFrom(member.Assignment))
					owner = fmt.Sprint(member.ClientID, " ", member.ClientHost, " ", len(assigned.Topics[0].Partitions))
				}
			}
		}
		return []any{commits, owner, versions}
	})
}
