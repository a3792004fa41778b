// franz-share ADDRESS NAME COUNT [RECORD_LIMIT]: first acknowledges each record as its value says, then accepts it.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx := context.Background()
	options := []kgo.Opt{kgo.SeedBrokers(os.Args[1]), kgo.ConsumeTopics(os.Args[2]), kgo.ShareGroup(os.Args[2]),
		kgo.FetchMaxWait(200 * time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) { check(results.Error()) })}
	if len(os.Args) > 4 {
		limit, err := strconv.Atoi(os.Args[4])
		check(err)
		options = append(options, kgo.ShareMaxRecords(int32(limit)), kgo.ShareMaxRecordsStrict())
	}
	client, err := kgo.NewClient(options...)
	check(err)
	defer client.Close()
	for left, _ := strconv.Atoi(os.Args[3]); left > 0; {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		for _, record := range fetches.Records() {
			status := kgo.AckAccept
			switch value := string(record.Value); {
			case value == "RELEASE" && record.DeliveryCount() == 1:
				record.Ack(kgo.AckRelease)
				continue
			case value == "RENEW":
				record.Ack(kgo.AckRenew)
				check(client.FlushAcks(ctx))
			case value == "REJECT":
				status = kgo.AckReject
			}
			record.Ack(status)
			fmt.Println("finished", string(record.Value), record.DeliveryCount())
			left--
		}
		check(client.FlushAcks(ctx))
	}
}
