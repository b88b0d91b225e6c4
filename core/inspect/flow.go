package inspect

// Flow describes the recent traffic of one partition of a queue. Rates are in messages per second.
type Flow struct {
	Seconds                 float64 // the period that the rates cover; 0 if the queue has had no traffic
	Published, Acknowledged float64
	// Growth is positive if the number of messages has kept rising, and negative if it is falling. It is 0 during a
	// short burst, and for a change that is small compared to the traffic.
	Growth    float64
	Failures  Failed
	Producers []Producer // the largest first
}

// Failed counts deliveries that ended without an acknowledgement. It is zero unless deliveries keep failing.
type Failed struct {
	Seconds                      float64 // the period that the counts cover
	TimedOut, Rejected, Returned int64   // Returned counts releases and disconnects
	Acknowledged                 int64   // the successful deliveries of the same period
	Last                         *Client // receiver of the latest failed delivery; nil if unknown
}

// Total returns the number of failed deliveries.
func (f Failed) Total() int64 { return f.TimedOut + f.Rejected + f.Returned }

// Producer is a source of a queue's messages.
type Producer struct {
	// Client has no connection, client ID or port if it stands for several connections of one user and host.
	Client Client  `json:"client,omitzero"`
	Queue  string  `json:"queue,omitempty"` // set instead of Client for dead letters and moved messages
	Rate   float64 `json:"rate"`            // messages per second; a lower bound if the queue has many producers
}

// Progress holds what is needed to decide whether a queue needs attention.
type Progress struct {
	Flow
	Name              string
	Waiting, InFlight int64 // neither includes delayed messages
	Paused            bool
	// QuietSeconds is how long the queue has had messages, but no acknowledgement, since the engine was opened.
	QuietSeconds int64
}

// Trouble is a reason why a queue needs attention. Higher values are more urgent.
type Trouble uint8

// The values of Trouble.
const (
	NoTrouble Trouble = iota
	Stalled
	Growing
	Failing
)

// How long a queue may go without an acknowledgement before it counts as Stalled.
const (
	MaxWaitingSeconds  = 60
	maxInFlightSeconds = 15 * 60 // if no message is waiting
)

// Trouble returns the most urgent reason why the queue needs attention.
func (p *Progress) Trouble() Trouble {
	switch {
	case p.Failures.Total() > 0:
		return Failing
	case p.Grows():
		return Growing
	case p.Waiting > 0 && p.QuietSeconds >= MaxWaitingSeconds, p.InFlight > 0 && p.QuietSeconds >= maxInFlightSeconds:
		return Stalled
	}
	return NoTrouble
}

// Grows reports whether consumers are falling behind. Growth alone does not show that, because the new messages may be
// delayed, or be long jobs that have all started.
func (p *Progress) Grows() bool {
	behind := p.Waiting
	if p.Acknowledged > 0 {
		behind += p.InFlight // a large prefetch can hide the backlog of a slow consumer
	}
	return p.Growth > 0 && float64(behind) >= p.Growth*p.Seconds/2
}
