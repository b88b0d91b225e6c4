package explain

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core/inspect"
)

// Codes of the findings that also appear in the list of queues that need attention.
const (
	CodeFailing = "deliveries_failing"
	CodeGrowing = "backlog_growing"
)

// Flow returns the traffic of all shards. It has no Failures, because each shard counts them over its own period.
func (q *Queue) Flow() (sum inspect.Flow) {
	for i := range q.Shards {
		f := &q.Shards[i].Flow
		sum.Seconds = max(sum.Seconds, f.Seconds)
		sum.Published += f.Published
		sum.Acknowledged += f.Acknowledged
		sum.Growth += f.Growth
		for _, p := range f.Producers {
			same := func(o inspect.Producer) bool { return o.Client == p.Client && o.Queue == p.Queue }
			if j := slices.IndexFunc(sum.Producers, same); j >= 0 {
				sum.Producers[j].Rate += p.Rate
			} else {
				sum.Producers = append(sum.Producers, p)
			}
		}
	}
	slices.SortStableFunc(sum.Producers, func(a, b inspect.Producer) int { return cmp.Compare(b.Rate, a.Rate) })
	sum.Producers = sum.Producers[:min(len(sum.Producers), inspect.MaxExamples)]
	return sum
}

// DrainSeconds estimates when the messages that are due will have been consumed. It returns 0 unless messages are waiting
// and their number is falling.
func (q *Queue) DrainSeconds() float64 {
	growth := q.Flow().Growth
	if growth >= 0 || q.Ready+q.Blocked == 0 || q.Config.Paused() {
		return 0
	}
	return math.Ceil(float64(q.Ready+q.Blocked+q.InFlight) / -growth)
}

// Summary says briefly why a queue needs attention.
func Summary(p *inspect.Progress) (code, text string) {
	switch trouble := p.Trouble(); {
	case p.Paused:
		return "paused", fmt.Sprintf("Delivery is paused, with %s waiting.", messages(p.Waiting))
	case trouble == inspect.Failing:
		return CodeFailing, "Deliveries keep failing: " + failureCounts(p.Failures)
	case trouble == inspect.Growing:
		return CodeGrowing, growthText(p)
	}
	return "stalled", stalledText(p.Waiting, p.InFlight)
}

func stalledText(waiting, inFlight int64) string {
	return fmt.Sprintf("Nothing has been acknowledged for over a minute, with %s waiting and %d in flight.",
		messages(waiting), inFlight)
}

func (x *explainer) failures(s *Shard) {
	f := s.Flow.Failures
	if f.Total() == 0 {
		return
	}
	x.failing = true
	advice := "Look for errors in the consumer's log."
	if f.TimedOut > f.Total()/2 {
		advice = "Check that the consumer deletes each message, " +
			"and that the visibility timeout is longer than its work takes."
	}
	if x.Config.Redelivery.DeadLetterQueue == "" {
		advice += " A dead-letter queue can take the messages that always fail."
	}
	x.add(CodeFailing, advice, x.command("consumers"),
		"Deliveries%s keep failing: %s The latest failure was that of %v.", x.on(s), failureCounts(f), f.Last)
}

func failureCounts(f inspect.Failed) string {
	var parts []string
	add := func(n int64, outcome string) {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s (%s)", n, outcome, Rate(float64(n)/f.Seconds)))
		}
	}
	add(f.TimedOut, "timed out")
	add(f.Rejected, "rejected")
	add(f.Returned, "returned by a release or disconnect")
	return fmt.Sprintf("%s and %d acknowledged in the last %s.",
		strings.Join(parts, ", "), f.Acknowledged, seconds(f.Seconds))
}

// rateLimited reports whether the delivery rate is what keeps the consumers from working faster.
func (x *explainer) rateLimited() bool {
	return x.Config.DeliveryRate != "" &&
		slices.ContainsFunc(x.Shards, func(s Shard) bool { return x.Now-s.RateLimitedAt < recent && !s.Stalled })
}

func (x *explainer) deliveryRate() {
	if !x.rateLimited() {
		return
	}
	waiting := x.Ready + x.Blocked
	x.add("delivery_rate", "To deliver faster, raise or remove the rate.", x.command("show"),
		"The setting delivery_rate limits deliveries to %s. At that rate, it takes about %s to drain the backlog of %s.",
		x.Config.DeliveryRate, seconds(math.Ceil(float64(waiting)*x.Config.DeliveryInterval().Seconds())), messages(waiting))
}

// growth reports a growing backlog. That finding comes first, unless an earlier one gives a cause.
func (x *explainer) growth() {
	p := inspect.Progress{Flow: x.Flow(), Waiting: x.Ready + x.Blocked, InFlight: x.InFlight}
	if !p.Grows() {
		return
	}
	f := Finding{Code: CodeGrowing, Text: growthText(&p) + " At these rates, it will not drain."}
	position := len(x.findings)
	if len(x.findings) == x.normal {
		f.Advice = "Add consumers, or slow the producers down."
		position = 0
	}
	if len(p.Producers) > 0 {
		top := p.Producers[0]
		f.Text += fmt.Sprintf(" The largest producer is %s, with %s.", ProducerName(top), Rate(top.Rate))
		if top.Client.Connection != 0 {
			f.Command = fmt.Sprint("broker connection show ", top.Client.Connection)
		}
	}
	x.findings = slices.Insert(x.findings, position, f)
}

// mayBeGrowing reports whether the consumers are far behind the producers, while the backlog has no trend yet. That is so
// at the start of a flood, and when a failover has restarted the measurements.
func (x *explainer) mayBeGrowing() bool {
	const minSeconds, minWaiting = 5, 10
	f := x.Flow()
	enoughData := f.Seconds >= minSeconds && x.Ready+x.Blocked >= minWaiting
	return x.busy && f.Growth == 0 && enoughData && f.Published > 2*f.Acknowledged
}

func growthText(p *inspect.Progress) string {
	return fmt.Sprintf("The backlog of %s is growing by %s: %s published and %s acknowledged in the last %s.",
		messages(p.Waiting+p.InFlight), Rate(p.Growth), Rate(p.Published), Rate(p.Acknowledged), seconds(p.Seconds))
}

func (x *explainer) draining() {
	if left := x.DrainSeconds(); left > 0 {
		x.add("backlog_draining", "", "", "The backlog is shrinking by %s. At that rate, it will drain in about %s.",
			Rate(-x.Flow().Growth), seconds(left))
	}
}

// ProducerName describes a producer for use in a sentence.
func ProducerName(p inspect.Producer) string {
	if p.Queue != "" {
		return fmt.Sprintf("queue %q (dead letters or moved messages)", p.Queue)
	}
	return p.Client.String()
}

// Rate formats a number of messages per second, with two significant digits if it is small.
func Rate(perSecond float64) string {
	if perSecond >= 10 {
		return fmt.Sprintf("%.0f/s", perSecond)
	}
	return strconv.FormatFloat(perSecond, 'g', 2, 64) + "/s"
}

func seconds(n float64) string {
	const day = 24 * 60 * 60
	if n >= 2*day {
		return fmt.Sprintf("%.0f days", n/day)
	}
	return duration(int64(n * 1000))
}
