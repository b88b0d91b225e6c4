package peers

import (
	"encoding/json"
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
)

const subjectReports = ".reports"

// report is a cluster.Report as it is sent. Unknown fields are of later versions.
type report struct {
	Node       string  `json:"node"`
	Generation uint32  `json:"generation"`
	Epoch      uint32  `json:"epoch"`
	Applied    uint64  `json:"applied"`
	Durable    uint64  `json:"durable"`
	Held       *uint64 `json:"held,omitempty"`
	Ends       bool    `json:"ends,omitempty"`
	Degraded   bool    `json:"hindered,omitempty"`
}

func decodeReport(b []byte) (cluster.Report, error) {
	var r report
	if len(b) > maxRequestBytes {
		return cluster.Report{}, fmt.Errorf("report of %d bytes: %w", len(b), ErrMalformed)
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return cluster.Report{}, fmt.Errorf("report: %w: %w", ErrMalformed, err)
	}
	if !isNode(r.Node) || r.Durable > r.Applied {
		return cluster.Report{}, fmt.Errorf("report: %w", ErrMalformed)
	}
	return cluster.Report(r), nil
}

// Broadcast sends a report to all nodes. It is cluster.Options.Tell: there is another one
// soon, so that nobody need know of one that is lost.
func (p *Peers) Broadcast(r cluster.Report) {
	data, err := json.Marshal(report(r))
	if err == nil {
		_ = p.nc.Publish(subjectPrefix+p.o.Cluster+subjectReports, data)
	}
}

// SubscribeReports calls heard with the reports of all nodes, one at a time, until stop is
// called. What makes no sense is left out.
func (p *Peers) SubscribeReports(heard func(cluster.Report)) (stop func() error, err error) {
	sub, err := p.nc.Subscribe(subjectPrefix+p.o.Cluster+subjectReports, func(m *nats.Msg) {
		if r, err := decodeReport(m.Data); err == nil {
			heard(r)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("hear reports: %w", err)
	}
	return sub.Unsubscribe, nil
}
