// Registers a JSON schema with franz-go's sr, produces a record with it, and decodes the topic with the schemas that
// its records name. Usage: franz-registry BOOTSTRAP URL TOPIC COUNT
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

const parcel = `{"title":"Parcel","type":"object","properties":{"city":{"type":"string"}}}`

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx, topic := context.Background(), os.Args[3]
	subject := topic + "-value"
	registry := must(sr.NewClient(sr.URLs(os.Args[2])))
	kafka := must(kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.ConsumeTopics(topic), kgo.AllowAutoTopicCreation()))
	defer kafka.Close()

	created := must(registry.CreateSchema(ctx, subject, sr.Schema{Schema: parcel, Type: sr.TypeJSON}))
	var serde sr.Serde
	serde.Register(created.ID, map[string]string{}, sr.EncodeFn(json.Marshal))
	value := must(serde.Encode(map[string]string{"city": "Go"}))
	must(kafka.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: value}).First())

	for remaining := must(strconv.Atoi(os.Args[4])); remaining > 0; {
		for _, record := range kafka.PollFetches(ctx).Records() {
			id, payload, err := serde.DecodeID(record.Value)
			schema := must(registry.SchemaByID(ctx, must(id, err)))
			fmt.Println(schema.Type, string(payload))
			remaining--
		}
	}

	_, err := registry.CreateSchema(ctx, subject, sr.Schema{Schema: `{"type":"string"}`, Type: sr.TypeJSON})
	refusal, isRefused := errors.AsType[*sr.ResponseError](err)
	if !isRefused {
		log.Fatal("an incompatible schema gave: ", err)
	}
	set := registry.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatFull}, subject)[0]
	level := registry.Compatibility(ctx, subject)[0]
	fmt.Println(created.Version, refusal.ErrorCode, must(set, set.Err).Level, must(level, level.Err).Level)
}
