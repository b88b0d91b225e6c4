package admin_test

import (
	"encoding/base64"
	"encoding/json/v2"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

func (n *node) importLines(queue string, lines ...string) (res adminapi.ImportResult) {
	n.t.Helper()
	_, body := n.expect(http.StatusOK, "POST "+queuePath(queue, "import")+" "+strings.Join(lines, "\n"),
		"Content-Type: "+adminapi.LinesContentType, bearer("operator"))
	if err := json.Unmarshal([]byte(body), &res); err != nil {
		n.t.Fatal(err)
	}
	return res
}

func (n *node) stored(queue string) []core.Peeked {
	n.t.Helper()
	all, _, err := n.engine.Client(core.Principal{}).Peek(n.t.Context(), queue, core.PeekPos{}, 100)
	if err != nil {
		n.t.Fatal(err)
	}
	return all
}

func TestImportRestoresEveryStoredField(t *testing.T) {
	n := start(t, secured)
	for _, name := range []string{"from", "to"} {
		n.expect(http.StatusCreated, `POST /api/v1/queues {"name":"`+name+`"}`, bearer("operator"))
	}
	full := core.Message{
		Body: []byte{0, 0xff}, Group: "g\xfe", DedupID: "d", ContentType: "a/b", Priority: 7, Delay: time.Hour, TTL: 2 * time.Hour,
		Origin: core.OriginOpenWire, Topic: "a/b",
		Imported: &message.ImportedDeadLetter{DeadLetter: core.DeadLetter{Source: "orders", Reason: core.DeadLetterRejected, FirstAt: 1234}, PriorReceives: 3},
		Attributes: []core.Attribute{
			{Kind: core.AttributeSystem, Name: "jms", Type: "Binary", Value: []byte{0xff}},
			{Kind: core.AttributeProperty, Name: message.PropertyReplyTo, Value: []byte("replies")},
			{Name: "twice", Type: "Number.int", Value: []byte("1")},
			{Name: "twice"},
			{Name: "not UTF-8 \xff", Value: []byte("\x00")},
		},
	}
	msgs := []core.Message{full, {Priority: core.PriorityLowest}}
	for origin := range core.OriginAMQP + 1 {
		msgs = append(msgs, core.Message{Body: []byte("text <\u2028>\n"), Origin: origin})
	}
	msgs[1].Origin = core.OriginPlugin
	if _, err := n.engine.Client(core.Principal{}).Publish(t.Context(), "from", msgs, nil); err != nil {
		t.Fatal(err)
	}
	var page adminapi.ExportList
	if _, body := n.expect(http.StatusOK, "GET /api/v1/queues/from/export", bearer("operator")); json.Unmarshal([]byte(body), &page) != nil {
		t.Fatalf("invalid export: %s", body)
	}
	var lines []string
	for _, m := range page.Messages {
		line, _ := json.Marshal(m)
		lines = append(lines, string(line))
	}
	if res := n.importLines("to", lines...); res.Imported != len(msgs) {
		t.Fatalf("import: %+v, %+v", res, res.Error)
	}
	want, got := n.stored("from"), n.stored("to")
	last := len(msgs) - 1 // the delayed message
	for field, value := range reflect.ValueOf(want[last].Stored).Fields() {
		// Two fields say only how the body is stored, and one belongs to the entries of a history.
		if value.IsZero() && !slices.Contains([]string{"ref", "insertion", "finished"}, field.Name) {
			t.Errorf("Stored.%s is not set in this test, so it may be missing from exports", field.Name)
		}
	}
	if delay := got[last].Status.DueAt - got[last].EnqueuedAt; delay > time.Hour.Milliseconds() || got[last].Status.DueAt < want[last].Status.DueAt {
		t.Errorf("the imported message has a delay of %d ms, want the rest of an hour", delay)
	}
	for i := range want {
		got[i].Seq, got[i].EnqueuedAt = want[i].Seq, want[i].EnqueuedAt
		if diff := cmp.Diff(want[i].Stored, got[i].Stored, cmp.AllowUnexported(core.Stored{})); diff != "" {
			t.Errorf("message %d differs (-exported +imported):\n%s", i, diff)
		}
	}
}

func TestImportStopsAtTheFirstBadLine(t *testing.T) {
	n := start(t, secured)
	n.expect(http.StatusCreated, `POST /api/v1/queues {"name":"q.fifo","settings":{"fifo":true,"max_message_size":"1KiB"}}`, bearer("operator"))
	count := 0
	good := func() string {
		count++
		return fmt.Sprintf(`{"body":"%d","group":"g","dedup_id":"%[1]d"}`, count)
	}
	var want []string
	for bad, reason := range map[string]string{
		`{"body":`: "invalid JSON", `null`: "null", `{"sequence":1}`: "not of a peek", `{"id":"7"}`: "UUID", `{"protocol":"x"}`: "unknown protocol",
		`{"priority":10}`: "priority", `{"delay":"1s"}`: "delay", `{"dedup_id":"x"}`: "group", `{"group":7}`: "/group",
		`{"dead_letter":{"source":"a","reason":""}}`: "reason", `{"attributes":[{"name":"a b","value":"c"}]}`: "invalid name",
		`{"group":"g","dedup_id":"x","body":"` + strings.Repeat("x", 2000) + `"}`: "exceeds",
	} {
		res := n.importLines("q.fifo", good(), "\r", good(), good(), bad, good())
		if res.Imported != 3 || res.FailedLine != 5 || res.Error == nil || !strings.Contains(res.Error.Message, reason) {
			t.Errorf("%.50s: got %+v with error %+v, want 3 imported and %q in line 5", bad, res, res.Error, reason)
		}
		want = append(want, fmt.Sprint(count-3), fmt.Sprint(count-2), fmt.Sprint(count-1))
	}
	var got []string
	for _, p := range n.stored("q.fifo") {
		got = append(got, string(p.Body))
	}
	if !slices.Equal(got, want) {
		t.Errorf("the queue holds %q, want %q", got, want)
	}
	res := n.importLines("q.fifo", good(), `{"group":"g","dedup_id":"1"}`, `{"group":"g","dedup_id":"y","expires_at":"2001-01-01T00:00:00Z"}`)
	if diff := cmp.Diff(adminapi.ImportResult{Imported: 2, Duplicates: []int{2}, Expired: []int{3}}, res); diff != "" {
		t.Errorf("result differs (-want +got):\n%s", diff)
	}
}

func TestImportGrantsNoMoreThanASend(t *testing.T) {
	n := start(t, secured)
	n.expect(http.StatusCreated, `POST /api/v1/queues {"name":"q"}`, bearer("operator"))
	letter := func(source string) string {
		return fmt.Sprintf(`{"dead_letter":{"source":%q,"reason":"rejected"}}`, source)
	}
	// jms returns a message whose envelope has the given private part.
	jms := func(protocol, private string) string {
		a := (&message.Envelope{Private: []byte(private)}).Attribute(core.MessageID{})
		return fmt.Sprintf(`{"protocol":%q,"body":"x","attributes":[{"kind":"system","name":%q,"value_base64":%q}]}`,
			protocol, a.Name, base64.StdEncoding.EncodeToString(a.Value))
	}
	// amqp returns a message with a data section and the given fields.
	amqp := func(count byte, fields string) string {
		list := string([]byte{0xc0, byte(1 + len(fields)), count}) + fields
		return jms("amqp", string([]byte{byte(transcode.FormData), 4, 0, byte(len(list))})+list+"\x00")
	}
	for _, line := range []string{jms("openwire", "\x01\x00\x00\x00\x00"), amqp(1, "\xc0\x02\x01\xff")} { // no message type; a malformed list
		_, body := n.expect(http.StatusOK, "POST /api/v1/queues/q/import "+line, "Content-Type: "+adminapi.LinesContentType, bearer("admin"))
		if !strings.Contains(body, "could not decode") {
			t.Errorf("importing %s had the result %s, want a refusal", line, body)
		}
	}
	const encodedSender = `{"protocol":"openwire","attributes":[{"kind":"system","name":"jms.property","type":"Binary.openwire",` +
		`"value":"\u0000\u0000\u0000\u0001\u0000\nJMSXUserID\t\u0000\u0003ann"}]}`
	for line, allowed := range map[string][]string{
		jms("openwire", string([]byte{byte(transcode.Object.OpenWire()), 0, 0, 0, 0})): {"admin"},
		jms("openwire", string([]byte{byte(transcode.Bytes.OpenWire()), 0, 0, 0, 0})):  {"admin", "operator"},
		amqp(7, "@@@@@@\xa3\x24"+transcode.ObjectContentType):                          {"admin"},
		amqp(2, "@\xa0\x03ann"):                     {"admin"},
		amqp(1, "\xa1\x02id"):                       {"admin", "operator"},
		encodedSender:                               {"admin"},
		letter(settings.ScheduledPrefix + "topics"): nil,
		letter(settings.HistoryPrefix + "orders"):   nil,
		letter("reserved/lamp"):                     {"admin"},
		`{"protocol":"stomp","attributes":[{"name":"user-id","value":"ann"}]}`:       {"admin"},
		`{"protocol":"openwire","attributes":[{"name":"JMSXUserID","value":"ann"}]}`: {"admin"},
		`{"protocol":"amqp","attributes":[{"name":"JMSXUserID","value":"ann"}]}`:     {"admin"},
		`{"protocol":"sqs","attributes":[{"name":"user-id","value":"ann"}]}`:         {"admin", "operator"},
	} {
		for _, role := range []string{"operator", "admin"} {
			_, body := n.expect(http.StatusOK, "POST /api/v1/queues/q/import "+line, "Content-Type: "+adminapi.LinesContentType, bearer(role))
			if want := slices.Contains(allowed, role); strings.Contains(body, `"imported":1`) != want || strings.Contains(body, "forbidden") == want {
				t.Errorf("%s imported %s with the result %s, want success: %t", role, line, body, want)
			}
		}
	}
}

// Every message is counted, even if the groups need several pages, and each group's filter finds that group.
func TestFailuresCoverTheWholeQueue(t *testing.T) {
	n := start(t, secured)
	n.expect(http.StatusCreated, `POST /api/v1/queues {"name":"dead"}`, bearer("operator"))
	letter := func(source, explanation string) string {
		return fmt.Sprintf(`{"dead_letter":{"source":%q,"reason":"rejected"},"attributes":[{"name":%q,"value":%q}]}`, source, message.HeaderFailureCause, explanation)
	}
	lines := []string{`{}`, `{"dead_letter":{"source":"a","reason":"rejected"}}`, letter("a", "secret"), letter("a", "secret"), letter("a", "secret 2")}
	for i := range 1200 {
		lines = append(lines, letter("b", fmt.Sprint("order ", i)))
	}
	n.importLines("dead", lines...)
	get := func(role, path string, out any) string {
		_, body := n.expect(http.StatusOK, "GET /api/v1/queues/dead/"+path, bearer(role))
		if err := json.Unmarshal([]byte(body), out); err != nil {
			t.Fatal(err)
		}
		return body
	}
	var list, rest adminapi.FailureList
	get("operator", "failures", &list)
	get("operator", "failures?after="+list.Next, &rest)
	sum := 0
	for _, f := range append(list.Failures, rest.Failures...) {
		sum += f.Messages
		if f.Source == "b" {
			continue
		}
		var found adminapi.MessageList
		get("operator", "messages?"+url.Values{"source": {f.Source}, "cause": {f.Cause}}.Encode(), &found)
		if len(found.Messages) != f.Messages {
			t.Errorf("the search for %+v found %d messages", f, len(found.Messages))
		}
	}
	if sum != len(lines) || list.Messages+rest.Messages != sum || len(list.Failures) != 1000 || rest.Next != "" {
		t.Errorf("the groups count %d messages, %d groups are on the first page, and the last cursor is %q; want %d, 1000 and none", sum, len(list.Failures), rest.Next, len(lines))
	}
	if body := get("monitor", "failures", &list); len(list.Failures) != 3 || list.Failures[1].Messages != 4 || strings.Contains(body, "secret") {
		t.Errorf("a monitor got %s, want 3 groups without explanations", body)
	}
}

func TestSearchRejectsInvalidParameters(t *testing.T) {
	n := start(t)
	n.create("q", "")
	n.wantError(http.StatusBadRequest, "bad_request", "GET", "/api/v1/queues/q/messages?older_than=soon", "")
	n.wantError(http.StatusBadRequest, "bad_request", "GET", "/api/v1/queues/q/export?text=a&text=b", "")
	n.wantError(http.StatusBadRequest, "invalid_argument", "GET", "/api/v1/queues/q/messages?state=ready&state=lost", "")
}

// A record can hold later times than JSON can.
func TestPeekShowsTheLatestExpiryTime(t *testing.T) {
	n := start(t)
	n.create("q", "")
	if _, err := n.engine.Client(core.Principal{}).Publish(t.Context(), "q", []core.Message{{ExpiresAt: message.MaxTime}}, nil); err != nil {
		t.Fatal(err)
	}
	var list adminapi.MessageList
	n.want(http.StatusOK, "GET", "/api/v1/queues/q/messages", "", &list)
	if list.Messages[0].ExpiresAt.Year() != 9999 {
		t.Errorf("got the expiry time %v", list.Messages[0].ExpiresAt)
	}
}
