package admin

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// stepRecorder records a response and the size of its largest write.
type stepRecorder struct {
	*httptest.ResponseRecorder
	largest int
}

func (r *stepRecorder) Write(p []byte) (int, error) {
	r.largest = max(r.largest, len(p))
	return r.ResponseRecorder.Write(p)
}

func TestLargeMessagesAreEncodedInSteps(t *testing.T) {
	body := strings.Repeat("\x00\"\\é€😀<\u2028\xff", 10_000)
	m := adminapi.Message{Body: body, Attributes: []adminapi.Attribute{{ValueBase64: []byte(body)}, {Value: "0"}}}
	exported := adminapi.ExportedMessage{BodyBase64: []byte(body), Group: "\xff"}
	for _, response := range []any{
		adminapi.MessageList{Messages: []adminapi.Message{m, {}, {BodyBase64: []byte{1}}, m}, Next: "next"},
		adminapi.ExportList{Messages: []adminapi.ExportedMessage{exported}},
		adminapi.RetainedList{Retained: []adminapi.Retained{{Message: m}}},
		adminapi.WatchEvent{Message: &m},
	} {
		w := &stepRecorder{ResponseRecorder: httptest.NewRecorder()}
		writeJSON(w, http.StatusOK, response)
		if !bytes.Equal(w.Body.Bytes(), jsonLine(response)) {
			t.Errorf("%T differs from its encoding in one piece", response)
		}
		if w.largest >= len(body) {
			t.Errorf("%T had %d encoded bytes in memory", response, w.largest)
		}
	}
}
