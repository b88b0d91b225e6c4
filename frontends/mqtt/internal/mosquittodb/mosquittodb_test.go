package mosquittodb

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

// sample returns a file that Mosquitto 2.0.11 wrote on a little-endian machine. Besides three retained messages, it has
// seen one that was cleared, and one that was replaced while it waited in a session.
func sample(t testing.TB) []byte {
	data, err := os.ReadFile("testdata/mosquitto.db")
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func read(data []byte) (f *File, messages []string, err error) {
	if f, err = Open(bytes.NewReader(data), int64(len(data))); err != nil {
		return nil, nil, err
	}
	err = f.Retained(func(m *Message) error {
		if m.Invalid != nil {
			return nil
		}
		text := fmt.Sprintf("%s=%s qos=%d from=%s/%s", m.Topic, m.Payload, m.QoS, m.User, m.ClientID)
		if !m.ExpiresAt.IsZero() {
			text += fmt.Sprintf(" until=%d %s %s %s %t", m.ExpiresAt.Year(), m.ContentType, m.ResponseTopic, m.Correlation, m.Format)
		}
		m.EachUser(func(name, value []byte) { text += fmt.Sprintf(" %s:%s", name, value) })
		messages = append(messages, text)
		return nil
	})
	slices.Sort(messages)
	return f, messages, err
}

func TestOnlyCurrentRetainedMessagesAreRead(t *testing.T) {
	f, got, err := read(sample(t))
	want := []string{
		"plain=zero qos=0 from=ann/sensor",
		"replaced=new qos=2 from=ann/sensor",
		"rich={} qos=1 from=ann/sensor until=2153 application/json reply 42 true a:b",
	}
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("got %q, error %v; want %q", got, err, want)
	}
	if f.Sessions != 1 || f.Queued != 2 {
		t.Errorf("got %d sessions with %d messages, want 1 with 2", f.Sessions, f.Queued)
	}
}

func TestDamageIsReported(t *testing.T) {
	data := sample(t)
	replace := func(old, with string) []byte { return bytes.Replace(data, []byte(old), []byte(with), 1) }
	for want, damaged := range map[string][]byte{
		"not a persistence file": replace("mosquitto db", "SQLite forma"),
		"unsupported format 4":   replace("\x00\x00\x00\x06", "\x00\x00\x00\x04"),
		"ends within a chunk":    data[:len(data)-1],
		"unknown chunk type 0":   append(slices.Clone(data), make([]byte, 4096)...),
		"missing or malformed":   replace("plain", "pl\xffin"),
	} {
		if _, err := Open(bytes.NewReader(damaged), int64(len(damaged))); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if _, messages, err := read(nil); err != nil || messages != nil {
		t.Errorf("an empty file gave %q, error %v", messages, err)
	}
}

// A file that opens must be readable to its end, so that damage never interrupts an import.
func FuzzOpen(f *testing.F) {
	f.Add(sample(f))
	f.Fuzz(func(t *testing.T, data []byte) {
		if file, _, err := read(data); file != nil && err != nil {
			t.Fatal(err)
		}
	})
}
