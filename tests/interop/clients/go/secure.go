package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type login struct {
	Ca, Pem, Mechanism, Username, Password string
	Count                                  int
}

func (l login) options() ([]kgo.Opt, error) {
	ca, err := os.ReadFile(l.Ca)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	if l.Pem != "" {
		pair, err := tls.LoadX509KeyPair(l.Pem, l.Pem)
		config.Certificates = []tls.Certificate{pair}
		return []kgo.Opt{kgo.DialTLSConfig(config)}, err
	}
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: l.Username, Pass: l.Password}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: l.Username, Pass: l.Password}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: l.Username, Pass: l.Password}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: l.Password}.AsMechanism(),
	}
	return []kgo.Opt{kgo.DialTLSConfig(config), kgo.SASL(mechanisms[l.Mechanism])}, nil
}

// secureRoundTrip reads a login from stdin, produces records over TLS, 0.1 s apart, and prints the first.
func secureRoundTrip(ctx context.Context, address, topic string) error {
	var l login
	if err := json.NewDecoder(os.Stdin).Decode(&l); err != nil {
		return err
	}
	options, err := l.options()
	if err != nil {
		return err
	}
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(address), kgo.ConsumeTopics(topic))...)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.Ping(ctx); err != nil {
		return err
	}
	for range l.Count {
		if err := client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("hello")}).FirstErr(); err != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
	fetches := client.PollRecords(ctx, 1)
	fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	return fetches.Err()
}
