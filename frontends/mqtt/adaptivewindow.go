package mqtt

const (
	// initialWindow is Mosquitto's default for max_inflight_messages, which clients' defaults are known to work with.
	initialWindow = 20
	// maxQueueDelay is how long, in milliseconds, messages may wait at the client before its window shrinks. It is well
	// above the scheduling delays of a busy machine, and well below any client's timeouts.
	maxQueueDelay = 100
	// idleRestart is the time without acknowledgements, in milliseconds, after which an empty window starts small again.
	idleRestart = 1000
)

// adaptiveWindow limits the unacknowledged messages of a client for which nobody has chosen a limit.
//
// Many clients process messages in the loop that reads the socket, so PINGRESP, SUBACK and PUBACK wait behind every
// message in flight. The window therefore starts small, and grows only while the client keeps up.
type adaptiveWindow struct {
	growth   int   // the window's size minus initialWindow
	minRTT   int64 // the shortest time from a delivery to its acknowledgement, in milliseconds
	lastAck  int64 // Unix milliseconds; 0 before the first acknowledgement
	lastSent int64 // Unix milliseconds
	holdoff  int   // acknowledgements that must arrive before the window may grow again
}

// size returns how many messages may be in flight.
func (w *adaptiveWindow) size() int { return initialWindow + w.growth }

// published keeps the window at its initial size while the client publishes with QoS 1 or 2, because the client may be
// unable to publish more until it has read the responses.
func (w *adaptiveWindow) published() {
	w.growth = 0
	w.holdoff = initialWindow
}

// stalled reports whether the client has made no room for a message lately.
func (w *adaptiveWindow) stalled(now int64) bool { return now-w.lastSent >= maxQueueDelay }

// restartIfIdle is called when nothing is in flight. After a pause, the client's earlier pace says little about its next jobs.
func (w *adaptiveWindow) restartIfIdle(now int64) {
	if now-w.lastAck > idleRestart {
		w.growth = 0
	}
}

// acknowledged adjusts the size when the client acknowledges one of its inFlight messages. The size stays within twice the
// largest number of messages that have been in flight.
func (w *adaptiveWindow) acknowledged(sentAt, now int64, inFlight int) {
	rtt := max(0, now-sentAt)
	if w.lastAck == 0 || rtt < w.minRTT {
		w.minRTT = rtt
	}
	w.lastAck = now
	switch {
	case w.holdoff > 0:
		w.holdoff--
	case rtt > w.minRTT+maxQueueDelay:
		w.growth = max(0, min(w.growth, inFlight-initialWindow)-1)
	case w.size() < 2*inFlight:
		w.growth++
	}
}
