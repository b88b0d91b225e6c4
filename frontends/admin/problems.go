package admin

import (
	"fmt"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/plugins"
)

// problems returns what this node has been failing at. The backend is nil unless the node is a primary.
func (s *Server) problems(a *backend) []failures.Problem {
	var all []failures.Problem
	if s.options.Problems != nil {
		all = s.options.Problems()
	}
	if a != nil {
		all = append(all, a.engine.Failures().Problems()...)
	}
	return failures.Summarize(all)
}

// problemLines is like problems, and returns the lines of "broker status".
func (s *Server) problemLines(a *backend) (lines []string) {
	prefix := ""
	if a != nil && a.ownShard() != nil {
		prefix = fmt.Sprintf("shard %d: ", a.engine.Shard())
	}
	for _, p := range s.problems(a) {
		lines = append(lines, prefix+p.String())
	}
	return lines
}

// failureFindings explains what this shard fails to do with the messages of a queue.
func (a *backend) failureFindings(queue string) (findings []plugins.Finding) {
	sentence := func(text string) string { return strings.ToUpper(text[:1]) + text[1:] + "." }
	for _, p := range failures.Summarize(a.engine.Failures().OfQueue(queue)) {
		findings = append(findings, plugins.Finding{
			Code:   string(p.Kind) + "_failing",
			Text:   sentence(p.Statement()),
			Advice: sentence(p.Remedy),
		})
	}
	return findings
}

// problemCollector exports the problems of this node.
type problemCollector struct {
	server *Server
	desc   *prometheus.Desc
}

func newProblemCollector(s *Server) problemCollector {
	return problemCollector{s, prometheus.NewDesc("broker_problems",
		"What the node has been failing at for a minute, as in 'broker status'. One series with the value 0 if there is nothing.",
		[]string{"kind", "subject", "cause", "remedy"}, nil)}
}

// Describe implements prometheus.Collector.
func (c problemCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector.
func (c problemCollector) Collect(ch chan<- prometheus.Metric) {
	a := c.server.acquire()
	if a != nil {
		defer a.release()
	}
	counts := map[[4]string]int{} // problems may differ only in their details
	for _, p := range c.server.problems(a) {
		counts[[4]string{string(p.Kind), p.Subject, p.Cause, p.Remedy}] += max(p.Count, 1)
	}
	if len(counts) == 0 {
		counts[[4]string{}] = 0 // tells a healthy broker from one that lacks the metric
	}
	for labels, n := range counts {
		for i := range labels {
			labels[i] = strings.ToValidUTF8(labels[i], "\uFFFD")
		}
		ch <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, float64(n), labels[:]...)
	}
}
