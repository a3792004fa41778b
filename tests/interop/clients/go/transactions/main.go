// Transactions with franz-go.
//
//	franz-transactions ADDRESS copy NAME                copies NAME-in to NAME-out, aborting at random
//	franz-transactions ADDRESS load PRODUCERS DURATION  commits to topic "load" and prints how often
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var ctx = context.Background()

func main() {
	seed := kgo.SeedBrokers(os.Args[1])
	if os.Args[2] == "copy" {
		copyTopic(seed, os.Args[3])
	} else {
		fmt.Println(load(seed, must(strconv.Atoi(os.Args[3])), must(time.ParseDuration(os.Args[4]))))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func copyTopic(seed kgo.Opt, name string) {
	session := must(kgo.NewGroupTransactSession(seed,
		kgo.TransactionalID(name), kgo.ConsumerGroup(name), kgo.InstanceID(name), kgo.ConsumeTopics(name+"-in"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets(),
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
		must(session.End(ctx, rand.Intn(4) != 0))
	}
}

// load commits transactions of ten 100-byte records to three partitions.
func load(seed kgo.Opt, producers int, duration time.Duration) int64 {
	var commits atomic.Int64
	var running sync.WaitGroup
	for number := range producers {
		// The default backoff of 20 ms after CONCURRENT_TRANSACTIONS would measure the client.
		client := must(kgo.NewClient(seed,
			kgo.TransactionalID(fmt.Sprint("load-", number)), kgo.ConcurrentTransactionsBackoff(time.Millisecond),
			kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerBatchCompression(kgo.NoCompression())))
		running.Add(1)
		go func() {
			defer running.Done()
			defer client.Close()
			transact(client) // connects and initializes
			for end := time.Now().Add(duration); time.Now().Before(end); commits.Add(1) {
				transact(client)
			}
		}()
	}
	running.Wait()
	return commits.Load()
}

func transact(client *kgo.Client) {
	check(client.BeginTransaction())
	for number := range int32(10) {
		record := &kgo.Record{Topic: "load", Partition: number % 3, Value: make([]byte, 100)}
		client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(ctx))
	check(client.EndTransaction(ctx, kgo.TryCommit))
}
