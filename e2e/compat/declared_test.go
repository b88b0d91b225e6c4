//go:build unix

package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// createDeclarations stores what a configuration has declared.
func createDeclarations(t *testing.T, dir string) {
	n := harness.StartNode(t, "--data", dir, "--set", "queues={declared: {visibility_timeout: 77s, delay: 5s}}")
	equal(t, harness.DialSQS(t, n).Attributes(t, queueURL("declared"))["VisibilityTimeout"], "77")
	equal(t, n.Stop(), 0)
}

// verifyDeclarations starts without one of the declared settings, which the broker can undo only if it remembers it.
func verifyDeclarations(t *testing.T, dir string) {
	n := harness.StartNode(t, "--data", dir, "--set", "queues={declared: {delay: 5s}}")
	attributes := harness.DialSQS(t, n).Attributes(t, queueURL("declared"))
	equal(t, attributes["VisibilityTimeout"], "30")
	equal(t, attributes["DelaySeconds"], "5")
}

// startWithUsers starts a broker with a new users file. Passwords are salted, so each user has another secret than before.
func startWithUsers(t *testing.T, dir string, users ...string) *harness.Node {
	file := filepath.Join(t.TempDir(), "users")
	for _, user := range users {
		cmd := command(t, "user", "add", user, "--users-file", file)
		cmd.Stdin = strings.NewReader(password)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("add the user %s: %v\n%s", user, err, out)
		}
	}
	return harness.StartNode(t, harness.WithAllProtocols("--data", dir, "--set", "users_file="+file)...)
}

// createRemovedUsers stores the schedules of two removed users. The name bob has returned since, and the name ann has not.
func createRemovedUsers(t *testing.T, dir string) {
	check(t, os.Rename(newStore(t), dir))
	n := startWithUsers(t, dir, "ann", "bob", "eve")
	for _, user := range []string{"ann", "bob"} {
		harness.DialSTOMP(t, n.STOMP, "login", user, "passcode", password).Must(t, "SEND", "report",
			"destination", "/queue/reports", "persistent", "true", "AMQ_SCHEDULED_CRON", "0 0 1 7 *")
	}
	equal(t, n.Stop(), 0)
	equal(t, startWithUsers(t, dir, "eve").Stop(), 0)
	n = startWithUsers(t, dir, "bob", "eve")
	awaitFormerUser(t, n, "bob")
	equal(t, n.Stop(), 0)
}

func verifyRemovedUsers(t *testing.T, dir string) {
	n := startWithUsers(t, dir, "ann", "bob", "eve")
	awaitFormerUser(t, n, "ann")
	awaitFormerUser(t, n, "bob")
}

// awaitFormerUser waits until a schedule belongs to a former user with the given name.
func awaitFormerUser(t *testing.T, n *harness.Node, user string) {
	t.Helper()
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
		return strings.Contains(harness.CLI(t, n, "schedule", "ls"), "removed:"+user), nil
	}))
}
