package serve

import (
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/leasemq/broker/configs"
)

// notifier reports the state of the process to systemd, as described in sd_notify(3). It does nothing unless the
// NOTIFY_SOCKET environment variable is set. It is safe for concurrent use.
type notifier struct {
	log     *slog.Logger
	running string      // the status text of a node that has started
	waiting atomic.Bool // set while the node is a standby on a shared directory

	mu      sync.Mutex
	stopped bool // set once STOPPING has been sent; no notification follows that one
}

func newNotifier(cfg configs.Config, log *slog.Logger) *notifier {
	n := &notifier{log: log, running: "Running"}
	if cfg.Clustered() {
		n.running = "Running as cluster node " + cfg.Node.Name + " (see 'broker cluster status')"
	}
	if cfg.Storage.Shared {
		n.running = "Running as the primary on the shared data directory"
	}
	return n
}

// starting reports that the node is opening its store, which includes replaying the write-ahead log.
func (n *notifier) starting() { n.send("", "Opening the store") }

// ready reports that the store is open and every listener is bound.
//
// A cluster node does not wait for its peers before it reports that it is ready. Otherwise, starting the nodes one
// after another would block on the first node until systemd timed out and stopped it.
// For the same reason, a standby on a shared directory reports that it is ready while it waits.
func (n *notifier) ready() { n.send(daemon.SdNotifyReady, n.status()) }

func (n *notifier) status() string {
	if n.waiting.Load() {
		return "Waiting as a standby for the shared data directory"
	}
	return n.running
}

// reloading reports the start of a configuration reload. Call reloaded when the reload has ended.
func (n *notifier) reloading() {
	n.send(daemon.SdNotifyReloading+"\n"+daemon.SdNotifyMonotonicUsec(), "Reloading the configuration")
}

// reloaded reports the end of a reload. The node keeps running after a failed reload, so it is ready in either case.
// The status omits the error's text, because the text can quote a secret and every local user can read the status.
func (n *notifier) reloaded(err error, restartKeys []string) {
	status := n.status()
	if err != nil {
		status += "; the last configuration reload failed, see the log"
	} else if len(restartKeys) > 0 {
		status += "; restart to apply " + strings.Join(restartKeys, ", ")
	}
	n.send(daemon.SdNotifyReady, status)
}

// stopping reports that the node is shutting down. It may be called more than once.
func (n *notifier) stopping() { n.send(daemon.SdNotifyStopping, "Shutting down") }

// send sends the assignments in state, which can be empty, with the text that 'systemctl status' shows.
func (n *notifier) send(state, status string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopped {
		return
	}
	n.stopped = state == daemon.SdNotifyStopping
	if _, err := daemon.SdNotify(false, strings.TrimSpace("STATUS="+status+"\n"+state)); err != nil {
		n.log.Warn("cannot notify systemd", "error", err)
	}
}
