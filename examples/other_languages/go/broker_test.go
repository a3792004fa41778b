package receipts

import (
	"cmp"
	"encoding/json"
	"os"
	"os/exec"
	"testing"
)

type args map[string]any

// testBroker calls broker.py. Use it only from the test's goroutine.
type testBroker struct {
	t         *testing.T
	requests  *json.Encoder
	responses *json.Decoder
}

// startBroker starts a broker that runs until the end of the test.
func startBroker(t *testing.T) *testBroker {
	t.Helper()
	command := exec.Command(cmp.Or(os.Getenv("PYTHON"), "python3"), "../broker.py")
	command.Stderr = os.Stderr
	input, err := command.StdinPipe()
	check(t, err)
	output, err := command.StdoutPipe()
	check(t, err)
	check(t, command.Start())
	t.Cleanup(func() {
		input.Close()
		check(t, command.Wait())
	})
	return &testBroker{t, json.NewEncoder(input), json.NewDecoder(output)}
}

// call runs a method or reads a property, and decodes the result into a pointer unless that is nil.
// An error fails the test.
func (b *testBroker) call(name string, arguments args, result any) {
	b.t.Helper()
	check(b.t, b.requests.Encode(args{"call": name, "args": arguments}))
	response := struct {
		Result any
		Error  string
	}{Result: result}
	check(b.t, b.responses.Decode(&response))
	if response.Error != "" {
		b.t.Fatalf("%s: %s", name, response.Error)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
