//go:build unix

package compat

import (
	"errors"
	"log/slog"
	"regexp"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/storage"
)

// A client of v0.1.0 could give its queue a name that store format 8 reserves.
func TestDeclaredSettingsWaitForAQueueWithAReservedName(t *testing.T) {
	t.Parallel()
	const reserved = "$history/old"
	dir := t.TempDir()
	db, boot, err := storage.Open(storage.Options{Dir: dir})
	check(t, err)
	e, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: slog.New(slog.DiscardHandler)})
	check(t, err)
	owner := e.Client(core.Principal{OwnedPrefixes: []string{reserved}})
	declare(t, owner, reserved, settings.QueueConfig{}, core.Message{Body: []byte("kept")})
	check(t, errors.Join(e.Close(), db.Close()))

	n := harness.StartNode(t, "--data", dir, "--set", "queues={paced: {delivery_rate: 77/s}}")
	rate := regexp.MustCompile(`(?m)^delivery_rate +77/s`)
	hasRate := func() bool { return rate.MatchString(harness.CLI(t, n, "queue", "show", "paced")) }
	equal(t, hasRate(), false)
	contains(t, n.Log.String(), reserved)
	harness.CLI(t, n, "queue", "create", "rescued")
	harness.CLI(t, n, "queue", "move", reserved, "rescued", "--yes")
	awaitMessages(t, n, "rescued", 1)
	harness.CLI(t, n, "queue", "rm", reserved, "--yes")
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) { return hasRate(), nil }))
}
