// The daily jobs of operators' tools, through the libraries that those tools are built on.
// scripts/operate/tools runs it: `tools HOST:PORT`, against a new cluster of three brokers.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

var ctx = context.Background()

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// sees asks until the answer prints as `want`: a change reaches the brokers one by one.
func sees(job, want string, ask func() []any) {
	try := func() (got string) {
		defer func() {
			if failure := recover(); failure != nil {
				got = fmt.Sprint("error: ", failure)
			}
		}()
		return fmt.Sprint(ask())
	}
	for until := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		if got := try(); got == "["+want+"]" {
			fmt.Println("ok  ", job)
			return
		} else if time.Now().After(until) {
			fmt.Printf("FAIL %s: %s, not [%s]\n", job, got, want)
			os.Exit(1)
		}
	}
}

func main() {
	config := sarama.NewConfig()
	config.Version = sarama.V2_8_0_0
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Retry.Max = 300
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	client := must(sarama.NewClient(os.Args[1:], config))
	admin := must(sarama.NewClusterAdminFromClient(client))
	kaf(client, admin)

	// One member of `billing` reads the 30 records of `orders`, and commits 4 of each partition.
	options := []kgo.Opt{kgo.SeedBrokers(os.Args[1]), kgo.ClientID("biller"), kgo.MetadataMinAge(100 * time.Millisecond)}
	member := must(kgo.NewClient(append(options, kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())...))
	for read := 0; read < 30; {
		member.PollFetches(ctx).EachRecord(func(record *kgo.Record) {
			if read++; record.Offset == 3 {
				check(member.CommitRecords(ctx, record))
			}
		})
	}
	franz := must(kgo.NewClient(options...))
	kafkaExporter(client, admin)
	burrow(client)
	kminion(franz)
	member.Close()
	kcl(franz)
}
