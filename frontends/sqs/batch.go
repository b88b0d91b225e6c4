package sqs

import (
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/printable"
)

// checkBatch checks that a batch request has an allowed number of entries and that their IDs are valid. An error fails
// the entire batch.
func (req *request) checkBatch(action string) error {
	p := &req.params
	switch {
	case p.entryCount == 0:
		return fail(faultEmptyBatch, "There should be at least one %sRequestEntry in the request.", action)
	case p.entryCount > maxBatchEntries:
		return fail(faultTooManyEntries, "Maximum number of entries per request are %d. You have sent %d.",
			maxBatchEntries, p.entryCount)
	}
	for i := range p.entries {
		id := p.entries[i].id
		if !validEntryID(id) && !req.lenientName(id) {
			return fail(faultInvalidEntryID, "A batch entry id can only contain alphanumeric characters, "+
				"hyphens and underscores. It can be at most 80 letters long.")
		}
		for j := range p.entries[:i] {
			if p.entries[j].id.view() == id.view() {
				return fail(faultIDsNotDistinct, "Id %s repeated.", id)
			}
		}
	}
	return nil
}

// lenientName reports whether to accept a batch entry ID or a message attribute name that AWS refuses. ElasticMQ accepts
// any text.
func (req *request) lenientName(name text) bool {
	return req.server.config.lenient() && len(name) > 0 && len(name) <= maxAttributeName && awswire.ValidText(name)
}

func validEntryID(id text) bool { return len(id) <= 80 && awswire.ValidName(id.view()) }

// succeeded returns the number of batch entries that have not failed.
func (req *request) succeeded() (n int) {
	for i := range req.results {
		if req.results[i].failure == nil {
			n++
		}
	}
	return n
}

// writeBatch writes a batch response from req.results. The success callback adds the fields of a successful entry.
func (req *request) writeBatch(action string, success func(r *result)) {
	w := &req.response
	w.open(action)
	succeeded := req.succeeded()
	req.traffic.Add(traffic.Errors, len(req.results)-succeeded)
	// Omit empty lists, as AWS does.
	if succeeded > 0 {
		element := action + "ResultEntry"
		w.beginList("Successful")
		for i := range req.results {
			if req.results[i].failure == nil {
				w.beginItem(element)
				w.field("Id", req.params.entries[i].id)
				success(&req.results[i])
				w.endItem(element)
			}
		}
		w.endList()
	}
	if succeeded < len(req.results) {
		w.beginList("Failed")
		for i := range req.results {
			if f := req.results[i].failure; f != nil {
				req.logFailure(f)
				req.reportRefusal(action, f)
				info := f.fault.info()
				w.beginItem("BatchResultErrorEntry")
				w.field("Id", req.params.entries[i].id)
				w.boolField("SenderFault", !info.receiver)
				w.plainField("Code", info.code)
				w.field("Message", bytesOf(printable.Escape(f.message, "")))
				w.endItem("BatchResultErrorEntry")
			}
		}
		w.endList()
	}
	w.close(action, req.id())
}
