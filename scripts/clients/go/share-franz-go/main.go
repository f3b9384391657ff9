// A member of a share group with franz-go; see share_member.py.
//
//	share-franz-go BOOTSTRAP TOPIC GROUP
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func report(event string, r *kgo.Record) {
	fmt.Println(event, r.Partition, r.Offset, r.DeliveryCount(), time.Now().UnixNano())
}

func main() {
	// The callback does not name offsets, so after any error a whole poll counts as unconfirmed.
	var failed atomic.Bool
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ConsumeTopics(os.Args[2]),
		kgo.ShareGroup(os.Args[3]),
		kgo.ShareMaxRecords(20),
		kgo.FetchMaxWait(200*time.Millisecond),
		kgo.MetadataMinAge(200*time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if !results.Ok() {
				failed.Store(true)
			}
		}),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	running, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	flush := func() bool {
		limit, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		return client.FlushAcks(limit) == nil && !failed.Swap(false)
	}
	for running.Err() == nil {
		var accepted []*kgo.Record
		for _, r := range client.PollFetches(running).Records() {
			report("got", r)
			order, isFirst := string(r.Value), r.DeliveryCount() == 1
			if order == "crash" && isFirst {
				os.Exit(9)
			}
			for begun := time.Now(); order == "renew" && time.Since(begun) < 3*time.Second; {
				r.Ack(kgo.AckRenew)
				flush()
				time.Sleep(300 * time.Millisecond)
			}
			switch {
			case order == "release" || order == "release-once" && isFirst:
				r.Ack(kgo.AckRelease)
			case order == "reject":
				r.Ack(kgo.AckReject)
			default:
				r.Ack(kgo.AckAccept)
				accepted = append(accepted, r)
			}
		}
		if flush() {
			for _, r := range accepted {
				report("confirmed", r)
			}
		}
	}
}
