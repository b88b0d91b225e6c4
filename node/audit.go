package node

import (
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/internal/printable"
)

// openAudit returns an audit log that writes to the file at path, or to the main log if path is empty.
func openAudit(path string, log *slog.Logger) (*audit.Log, error) {
	if path == "" {
		return audit.New(log.Handler()), nil
	}
	file := auditFile{path, log}
	if err := file.append(nil); err != nil {
		return nil, fmt.Errorf("%w: log.audit_file: %w", ErrFile, err)
	}
	return audit.New(slog.NewJSONHandler(printable.JSONWriter{To: file}, nil)), nil
}

// auditFile appends audit entries to a file. It reopens the file for each entry, so a tool such as logrotate can rename
// the file without signaling the broker.
type auditFile struct {
	path string
	log  *slog.Logger
}

// Write appends one entry. If that fails, the entry goes to the main log, so that it is not lost.
func (f auditFile) Write(entry []byte) (int, error) {
	if err := f.append(entry); err != nil {
		f.log.Error("audit file write failed", "error", err, "entry", string(entry))
	}
	return len(entry), nil
}

func (f auditFile) append(b []byte) error {
	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(b)
	return errors.Join(err, file.Close())
}

// collectAudit exports the audit log's event counts as metrics, by protocol. A protocol with no events yet is exported
// with a count of zero. Prometheus detects an increase by comparing two samples, so it would otherwise miss the first
// event.
func collectAudit(ch chan<- prometheus.Metric, log *audit.Log, frontends []string) {
	counts := log.Counts()
	protocols := map[string]bool{"admin": true}
	for _, name := range frontends {
		protocols[name] = true
	}
	for c := range counts {
		protocols[c.Protocol] = true
	}
	for _, m := range []struct {
		kind       audit.Kind
		name, help string
	}{
		{audit.LoginFailed, "broker_audit_login_failures_total", "Failed logins and rejected request signatures."},
		{audit.Denied, "broker_audit_denials_total", "Operations denied for lack of permission."},
		{audit.Changed, "broker_audit_changes_total", "Administrative changes."},
	} {
		desc := prometheus.NewDesc(m.name, m.help, []string{"protocol"}, nil)
		for protocol := range protocols {
			n := counts[audit.Counter{Kind: m.kind, Protocol: protocol}]
			ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n), protocol)
		}
	}
}
