package peers

import (
	"encoding/json"
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
)

const subjectReports = ".reports"

// report is the wire format of a cluster.Report. Unknown fields are ignored for forward compatibility.
type report struct {
	Node       string  `json:"node"`
	Generation uint32  `json:"generation"`
	Epoch      uint32  `json:"epoch"`
	Applied    uint64  `json:"applied"`
	Durable    uint64  `json:"durable"`
	Pinned     *uint64 `json:"pinned,omitempty"`
	Stopping   bool    `json:"stopping,omitempty"`
	Behind     bool    `json:"behind,omitempty"`
	Degraded   bool    `json:"degraded,omitempty"`
	Primary    bool    `json:"primary,omitempty"`
	AwaitsLog  bool    `json:"awaits_log,omitempty"`
}

func decodeReport(b []byte) (cluster.Report, error) {
	var r report
	if len(b) > maxRequestBytes {
		return cluster.Report{}, fmt.Errorf("progress report is too large (%d bytes): %w", len(b), ErrMalformed)
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return cluster.Report{}, fmt.Errorf("decode progress report: %w: %w", ErrMalformed, err)
	}
	if !isNode(r.Node) || r.Durable > r.Applied {
		return cluster.Report{}, fmt.Errorf("progress report has an invalid node name or position: %w", ErrMalformed)
	}
	return cluster.Report(r), nil
}

// Broadcast implements cluster.Options.Broadcast by sending r to all nodes. It ignores errors, because another report
// will follow soon.
func (p *Peers) Broadcast(r cluster.Report) {
	data, err := json.Marshal(report(r))
	if err != nil {
		return
	}
	for _, nc := range p.o.Conns() {
		_ = nc.Publish(subjectPrefix+p.o.Cluster+subjectReports, data)
	}
}

// SubscribeReports passes each report from any node to the handler, one at a time, until the returned stop function is
// called. Invalid reports are dropped.
func (p *Peers) SubscribeReports(handle func(cluster.Report)) (stop func() error, err error) {
	sub, err := p.nc.Subscribe(subjectPrefix+p.o.Cluster+subjectReports, func(m *nats.Msg) {
		if r, err := decodeReport(m.Data); err == nil {
			handle(r)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("subscribe to reports: %w", err)
	}
	return sub.Unsubscribe, nil
}
