package wire

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"
)

const (
	sampleText       = "a\x00é€😀"
	sampleConnection = ConnectionID("ID:host-1:1")
)

// newXID returns the XID with the given format, global transaction ID and branch qualifier.
func newXID(format int32, global, branch []byte) XID {
	var c codec
	c.int32(&format)
	c.bytes(&global)
	c.bytes(&branch)
	return XID(c.buf)
}

// golden is a line of testdata/golden.txt, which testdata/Golden.java generates.
type golden struct {
	name    string
	version int
	data    []byte
}

func readGolden(tb testing.TB) (frames []golden, primitiveMap []byte) {
	tb.Helper()
	file, err := os.ReadFile("testdata/golden.txt")
	if err != nil {
		tb.Fatal(err)
	}
	for line := range strings.Lines(string(file)) {
		var g golden
		if _, err := fmt.Sscanf(line, "%s %d %x", &g.name, &g.version, &g.data); err != nil {
			tb.Fatal(err)
		}
		if g.name == "Map" {
			primitiveMap = g.data
		} else {
			frames = append(frames, g)
		}
	}
	return frames, primitiveMap
}

// samples returns the commands that Golden.java writes, as they appear in the given version.
func samples(version int) map[string]Command {
	const conn = sampleConnection
	var clientID, textView string
	if version >= 10 {
		clientID, textView = "client", "view"
	}
	session, consumer, producer := SessionID{conn, 2}, ConsumerID{conn, 2, 3}, ProducerID{conn, 2, 4}
	tx, queue := TransactionID{ConnectionID: conn, Value: 5}, Destination{Queue, "orders"}
	failure := Exception{"javax.jms.JMSException", "failed"}
	id := func(view string, sequence int64) MessageID {
		return MessageID{view, producer, sequence, sequence + 100}
	}
	properties, _ := AppendMap(nil, Map{{"n", int32(14)}})
	text := &Message{
		Kind: TypeTextMessage, ProducerID: producer, Destination: queue, TransactionID: tx,
		OriginalDestination: Destination{Topic, "prices"}, MessageID: id("", 6), GroupID: "group", GroupSequence: 7,
		CorrelationID: sampleText, Expiration: 8, Priority: 9, ReplyTo: Destination{TempQueue, "ID:host-1:1:1"},
		Timestamp: 10, JMSType: "type", TargetConsumerID: consumer, RedeliveryCounter: 11, UserID: "ann",
		BrokerInTime: 12, BrokerOutTime: 13, Content: AppendText(nil, sampleText), Properties: properties,
	}
	removal := &DestinationInfo{Header{}, conn, Destination{TempTopic, "ID:host-1:1:2"}, DestinationRemove, 1}
	return map[string]Command{
		"WireFormatInfo": &WireFormatInfo{
			Version: 12, MaxInactivity: 1, MaxInactivityInitialDelay: 2, MaxFrameSize: 3, ProviderName: "name",
			ProviderVersion: "version", TightEncoding: true, StackTrace: true, TCPNoDelay: true,
		},
		"BrokerInfo":       &BrokerInfo{BrokerID: "id", BrokerURL: "url", BrokerName: "name"},
		"BridgeBrokerInfo": &BrokerInfo{BrokerName: "name"},
		"ConnectionInfo": &ConnectionInfo{
			ConnectionID: conn, ClientID: "client", Password: "secret", UserName: "ann", ClientIP: "ip",
		},
		"SessionInfo": &SessionInfo{Header{CommandID: 77}, session},
		"ConsumerInfo": &ConsumerInfo{
			ConsumerID: consumer, Destination: queue, PrefetchSize: 1, MaximumPendingMessageLimit: 2,
			Selector: "n > 1", ClientID: clientID, SubscriptionName: "durable", Priority: -3,
		},
		"BridgeConsumerInfo":     &ConsumerInfo{ConsumerID: consumer, NetworkSubscription: true},
		"ProducerInfo":           &ProducerInfo{ProducerID: producer, Destination: queue, WindowSize: 1},
		"TransactionInfo":        &TransactionInfo{Header{}, conn, tx, TxRollback},
		"XATransactionInfo":      &TransactionInfo{Header{}, conn, TransactionID{XID: newXID(1, []byte{1}, []byte{2})}, TxPrepare},
		"DestinationInfo":        removal,
		"RemoveSubscriptionInfo": &RemoveSubscriptionInfo{Header{}, conn, "durable", "client"},
		"KeepAliveInfo":          &KeepAliveInfo{},
		"ShutdownInfo":           &ShutdownInfo{},
		"FlushCommand":           &FlushCommand{},
		"RemoveConnectionId":     &RemoveInfo{Header{}, conn, -2},
		"RemoveSessionId":        &RemoveInfo{Header{}, session, -2},
		"RemoveConsumerId":       &RemoveInfo{Header{}, consumer, -2},
		"RemoveProducerId":       &RemoveInfo{Header{}, producer, -2},
		"ControlCommand":         &ControlCommand{Command: "shutdown"},
		"ConnectionError":        &ConnectionError{Header{}, failure, conn},
		"ConsumerControl":        &ConsumerControl{Destination: queue, ConsumerID: consumer, Prefetch: 1},
		"ConnectionControl":      &ConnectionControl{ConnectedBrokers: "a", ReconnectTo: "b"},
		"ProducerAck":            &ProducerAck{Header{}, producer, 1},
		"MessagePull":            &MessagePull{Header{}, consumer, queue, -1, "c", id(textView, 6)},
		"NullDispatch":           &MessageDispatch{Header{}, consumer, queue, nil, 0},
		"MessageDispatch":        &MessageDispatch{Header{}, consumer, queue, text, 1},
		"MessageAck":             &MessageAck{Header{}, queue, tx, consumer, AckPoison, id("", 6), id("", 7), 2, failure},
		"TextMessage":            text,
		"Advisory":               &Message{Kind: TypeMessage, DataStructure: removal},
		"BytesMessage":           &Message{Kind: TypeBytesMessage, Content: []byte{1, 2}},
		"MapMessage":             &Message{Kind: TypeMapMessage},
		"ObjectMessage":          &Message{Kind: TypeObjectMessage},
		"StreamMessage":          &Message{Kind: TypeStreamMessage},
		"BlobMessage":            &Message{Kind: TypeBlobMessage},
		"BridgeMessage":          &Message{Kind: TypeMessage, UserID: "ann"},
		"Response":               &Response{CorrelationID: 1},
		"ExceptionResponse":      &ExceptionResponse{Header{}, 1, failure},
	}
}

func TestFramesMatchJava(t *testing.T) {
	frames, _ := readGolden(t)
	seen := map[string]int{}
	for _, g := range frames {
		name, flag, hasFlag := strings.Cut(g.name, "+")
		want := samples(g.version)[name]
		if hasFlag {
			reflect.ValueOf(want).Elem().FieldByName(strings.TrimPrefix(flag, "JMSX")).SetBool(true)
		} else {
			seen[name]++
		}
		got, err := readOne(g.data, g.version)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s, version %d: decoded %+v, %v; want %+v", g.name, g.version, got, err, want)
		}
		if strings.HasPrefix(name, "Bridge") || name == "BlobMessage" ||
			name == "WireFormatInfo" {
			// Decoding drops some fields of these frames, so only a round trip can be compared.
			checkRoundTrip(t, want, g.version)
		} else if frame := encode(t, want, g.version); !bytes.Equal(frame, g.data) {
			t.Errorf("%s, version %d: encoded\n%swant\n%s", g.name, g.version, hex.Dump(frame), hex.Dump(g.data))
		}
	}
	for name := range samples(MaxVersion) {
		if seen[name] != MaxVersion-MinVersion+1 {
			t.Errorf("%s has golden frames for %d versions", name, seen[name])
		}
	}
}

func TestMapMatchesJava(t *testing.T) {
	_, data := readGolden(t)
	var want Map
	for i, value := range []any{
		nil, true, int8(-1), Char('€'), int16(-2), int32(-3), int64(-4), 1.5, float32(2.5), sampleText, "",
		[]byte{1},
		Map{{"k", int32(1)}},
		[]any{int64(1), "s"},
	} {
		want = append(want, Property{fmt.Sprint("p", i), value})
	}
	if got, err := DecodeMap(data); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("decoded %v, %v; want %v", got, err, want)
	}
	if got, err := AppendMap(nil, want); err != nil || !bytes.Equal(got, data) {
		t.Errorf("encoded %x, %v; want %x", got, err, data)
	}
}
