package mqtt

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core/message"
)

// trialTimeout limits how long a trial delays its link.
const trialTimeout = 5 * time.Second

// refusesOnTrial sends a message on a separate connection, and reports whether the remote then closes that connection.
// If the remote has held the message before, silence is a refusal too.
//
// Otherwise, the message must still be sent on c. The trial has another client ID, whose messages an MQTT 3.1.1 remote may
// acknowledge and drop because of its ACL.
func (c *conn) refusesOnTrial(ctx context.Context, p packets.Publish, wasHeld bool) bool {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	o := c.o
	o.ClientID += "-" + rand.Text()[:8]
	o.Filters = nil
	o.Fail = end
	o.Recognized = func(message.Trust) {}
	trial, err := (&Dialer{CleanSession: true}).connect(ctx, o, c.level, will{})
	if err != nil {
		return false
	}
	trial.start()
	defer trial.Close()
	if trial.trust != c.trust { // the remote would misread the packet
		return false
	}
	deadline, _ := ctx.Deadline()
	_ = trial.socket.SetWriteDeadline(deadline) // fails only if the write does too
	// The incoming links would mistake a retained message for another client's value.
	p.Retain = false
	p.PacketID, _ = trial.register(func(*packets.ControlPacket) { end(nil) }) // all IDs are free
	_ = trial.write(&p)                                                       // a failure ends the context
	<-ctx.Done()
	cause := context.Cause(ctx)
	heldAgain := wasHeld && errors.Is(cause, context.DeadlineExceeded)
	return heldAgain || errors.Is(cause, errClosed)
}
