// franz-transactions ADDRESS NAME copies NAME-in to NAME-out exactly once, aborting at random.
package main

import (
	"context"
	"log"
	"math/rand/v2"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var ctx = context.Background()

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	seed, name := kgo.SeedBrokers(os.Args[1]), os.Args[2]
	session := must(kgo.NewGroupTransactSession(seed,
		kgo.TransactionalID(name), kgo.ConsumerGroup(name), kgo.InstanceID(name), kgo.ConsumeTopics(name+"-in"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.MetadataMinAge(100*time.Millisecond)))
	// Settle the previous run's transaction first; its pending offsets would block the consumer.
	_, _, err := session.Client().ProducerID(ctx)
	check(err)
	for {
		var output []*kgo.Record
		session.PollRecords(ctx, 20).EachRecord(func(record *kgo.Record) {
			output = append(output, &kgo.Record{Topic: name + "-out", Key: record.Value, Value: record.Value})
		})
		check(session.Begin())
		check(session.ProduceSync(ctx, output...).FirstErr())
		must(session.End(ctx, rand.N(4) != 0))
	}
}
