package peers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/core/change"
)

// reencode decodes a message and encodes it again, which drops every field that T does not know.
func reencode[T any](b []byte) ([]byte, error) {
	var v T
	if err := json.Unmarshal(b, &v); err != nil {
		return nil, err
	}
	return json.Marshal(&v)
}

// The file holds one message per line, with every field set. Never edit it: add a file for a new format instead.
func TestFrozenMessagesStillDecode(t *testing.T) {
	text, err := os.ReadFile("testdata/messages-v0.1.0.txt")
	if err != nil {
		t.Fatal(err)
	}
	messages := map[string][]byte{}
	for line := range strings.Lines(string(text)) {
		kind, message, _ := strings.Cut(strings.TrimSpace(line), " ")
		messages[kind] = []byte(message)
	}
	for kind, roundTrip := range map[string]func([]byte) ([]byte, error){
		"request": reencode[request], "status": reencode[Status], "report": reencode[report],
		"history": reencode[historyResponse], "digest": reencode[digestResponse],
		"checkpoint": reencode[checkpointResponse], "files": reencode[[]fileInfo], "sum": reencode[sumResponse],
	} {
		if got, err := roundTrip(messages[kind]); err != nil || string(got) != string(messages[kind]) {
			t.Errorf("%s: got %s, %v; want %s", kind, got, err, messages[kind])
		}
	}
	_, errRequest := decodeRequest(messages["request"])
	_, errStatus := decodeStatus(messages["status"])
	_, errReport := decodeReport(messages["report"])
	_, errHistory := DecodeHistory(messages["history"])
	if err := errors.Join(errRequest, errStatus, errReport, errHistory, new(Digest).decode(messages["digest"])); err != nil {
		t.Errorf("a frozen message is rejected: %v", err)
	}
}

func TestNamesOnTheWireAreStable(t *testing.T) {
	got := fmt.Sprintln(opStatus, opHandover, opDigest, opHistory, opRemove, opCheckpoint, opFiles, opChunk, opSum, opRelease,
		RolePrimary, RoleStandby, RoleWitness, RoleStarting, subjectOf("c", "a.b"), subjectReports)
	const want = "status handover digest history remove checkpoint files chunk sum release " +
		"primary standby witness starting lease.peer.c.node.a=b .reports\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for name, want := range map[string]error{
		"busy": ErrBusy, "gone": ErrGone, "request": errRequest, "unsupported": errors.ErrUnsupported,
		"invalid-argument": change.ErrInvalidArgument, "disk-full": change.ErrDiskFull, "corrupt": change.ErrCorrupt,
		"stopped": change.ErrStopped, "not-primary": change.ErrNotPrimary, "timeout": context.DeadlineExceeded,
	} {
		if _, err := decodeResponse(&nats.Msg{Header: nats.Header{"Lease-Error": {name + " text"}}}); !errors.Is(err, want) {
			t.Errorf("error kind %s does not decode as %q", name, want)
		}
	}
}
