package router

import (
	"errors"

	"github.com/leasemq/broker/core"
)

// A verdict lets a caller wait until a shard has accepted or refused a call, without waiting for the call's commit.
type verdict struct {
	refusal chan error // receives the shard's refusal, or nil if the call's callback will report the result
	decided bool       // refusal has its value; used only on the link's goroutine
}

func newVerdict() *verdict { return &verdict{refusal: make(chan error, 1)} }

// request asks for the verdict on a call that has just been written to k.
//
// It writes a barrier, which is a call that does nothing. A shard sends a refusal before it responds to the next call. So if
// the barrier's response arrives first, the shard has accepted the call. If the barrier fails, the call's own
// response decides.
func (v *verdict) request(k *conn, c *core.Client) {
	_ = barrierMethod.start(k, c, none{}, func(_ none, err error) {
		if err == nil {
			v.decide(nil)
		}
	})
}

// decide takes the error of the call's response. It reports whether the waiting caller gets that error as a refusal, in
// which case the caller's callback must not run.
func (v *verdict) decide(err error) (refused bool) {
	if v.decided {
		return false
	}
	if errors.Is(err, core.ErrOutcomeUnknown) {
		err = nil // the call may have taken effect, so this is not a refusal
	}
	v.decided = true
	v.refusal <- err
	return err != nil
}
