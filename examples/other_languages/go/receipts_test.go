package receipts

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func TestAReceiptIsRetriedStoredAndExpired(t *testing.T) {
	broker := startBroker(t)
	var address string
	broker.call("address", nil, &address)
	broker.call("create_topic", args{"name": "receipts"}, nil)
	broker.call("faults.error", args{"api": "Produce", "error": "NOT_ENOUGH_REPLICAS", "times": 2}, nil)

	// franz-go refreshes its metadata before a retry, by default at most every 5 seconds.
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.MetadataMinAge(100*time.Millisecond))
	check(t, err)
	defer client.Close()
	check(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "receipts", Value: []byte("paid")}).FirstErr())

	var faults []struct{ Hits int }
	broker.call("faults", nil, &faults)
	if faults[0].Hits != 2 {
		t.Fatalf("%d requests failed, want 2", faults[0].Hits)
	}

	var records []struct{ Value string }
	broker.call("restart", args{"crash": true}, nil)
	broker.call("records", args{"topic": "receipts"}, &records)
	if len(records) != 1 || records[0].Value != "paid" {
		t.Fatalf("got %v after a crash, want one receipt", records)
	}

	broker.call("advance", args{"seconds": 8 * 86400}, nil)
	broker.call("records", args{"topic": "receipts"}, &records)
	if len(records) != 0 {
		t.Fatalf("got %v after 8 days, want nothing", records)
	}
}
