// A copier: franz-go; see scripts/clients/copy_rule.py.
//
//	copy-franz-go BOOTSTRAP INPUT OUTPUT GROUP TRANSACTIONAL_ID
package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	batch      = 50
	abortOneIn = 6
)

func say(what string, err error) {
	fmt.Printf("     %s: %s: %v\n", os.Args[5], what, err)
}

func main() {
	bootstrap, source, target, group, id := os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5]
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ClientID(id),
		kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Second),
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(source), kgo.DefaultProduceTopic(target),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.SessionTimeout(6*time.Second), kgo.HeartbeatInterval(500*time.Millisecond),
	)
	if err != nil {
		say("client", err)
		os.Exit(1)
	}
	defer session.Close()
	for ctx.Err() == nil {
		fetches := session.PollRecords(ctx, batch)
		if fetches.NumRecords() == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			say("a new producer is needed", err)
			os.Exit(1)
		}
		promise := kgo.AbortingFirstErrPromise(session.Client())
		fetches.EachRecord(func(r *kgo.Record) {
			session.Produce(context.Background(), &kgo.Record{Key: r.Key, Value: r.Value}, promise.Promise())
		})
		end := kgo.TransactionEndTry(promise.Err() == nil && rand.IntN(abortOneIn) != 0)
		// Unless it commits, the client rewinds to the group's committed offsets.
		if _, err := session.End(context.Background(), end); err != nil {
			say("a new producer is needed", err)
			os.Exit(1)
		}
	}
}
