package destination

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/frontends"
)

// MaxClientIDBytes is the maximum length of a client ID.
const MaxClientIDBytes = 1024

// A client may reconnect before its previous connection has released the client ID. These values control how long the
// new connection waits for the ID.
const (
	claimTimeout      = 5 * time.Second // longest wait if the previous connection is already closing
	claimGrace        = time.Second     // longest wait if the previous connection still appears to be open
	claimPollInterval = 50 * time.Millisecond
)

// takeover describes a connection that wants a client ID to the connection that holds the ID.
type takeover struct {
	ResumeID []byte        // not a string, because JSON would replace invalid UTF-8
	LoginAge time.Duration // not a time, because the connections may be on machines with different clocks
}

// ClaimClientID takes exclusive use of a client ID among the user's connections to all frontends that use this package.
// If the ID is still held by a connection whose client has gone away, ClaimClientID ends that connection and waits for
// its Release call.
//
// Call ClaimClientID at most once. It does nothing if id is empty.
func (c *Conn) ClaimClientID(id string) error {
	if id == "" {
		return nil
	}
	if len(id) > MaxClientIDBytes {
		return fmt.Errorf("%w: the limit is %d bytes", ErrClientID, MaxClientIDBytes)
	}
	c.client.Connection().SetLabel(id)
	key := claim.Key{Space: clientIDSpace, Name: userScope(c.user) + escapeName(id)}
	optional := c.options.GeneratedID || c.options.SharedID
	var err error
	if !c.options.SharedID {
		err = c.takeOver(claim.Claim{Key: key, Value: id, Optional: optional})
	}
	if optional && errors.Is(err, core.ErrShardUnavailable) {
		err = nil
	}
	if err == nil {
		c.clientID = id
		c.clientKey = key.Name
		if !c.options.SharedID {
			c.publisher = publisherPrefix + key.Name
		}
		c.idOptional.Store(optional)
	}
	return err
}

// requireClientID makes sure that the connection holds its client ID, if it has one, until the connection ends. Taking
// the ID also ends the client's previous connection, which may still have its subscriptions and temporary destinations.
func (c *Conn) requireClientID() error {
	if !c.idOptional.Load() {
		return nil
	}
	err := c.takeOver(claim.Claim{Key: claim.Key{Space: clientIDSpace, Name: c.clientKey}, Value: c.clientID})
	if err == nil {
		c.idOptional.Store(false)
	}
	return err
}

// takeOver acquires the claim of a client ID, and challenges the claim's holder if there is one.
func (c *Conn) takeOver(wanted claim.Claim) error {
	ctx := c.conn.Context()
	var began time.Time
	for {
		if err := c.claims.Acquire(ctx, wanted); !errors.Is(err, claim.ErrClaimed) {
			return err
		}
		if began.IsZero() {
			began = time.Now()
		}
		t := takeover{LoginAge: c.conn.LoginAge()}
		if !c.conn.LoginAbandoned() {
			t.ResumeID = []byte(c.options.ResumeID)
		}
		request, _ := json.Marshal(t) // never fails
		ending, err := c.client.Claims().Challenge(ctx, wanted.Key, string(request), claimPollInterval)
		if err != nil {
			return err
		}
		waited := time.Since(began)
		holderStays := waited >= claimGrace && !ending
		if waited >= claimTimeout || holderStays {
			return fmt.Errorf("%w: another connection has the client ID %.200q", ErrClientIDInUse, wanted.Value)
		}
	}
}

// yieldClientID ends the connection if its client has gone away, or if the request comes from a newer connection of the
// same client. It reports whether the connection is ending.
func (c *Conn) yieldClientID(request string) bool {
	c.conn.Lock()
	stopped := c.conn.StoppedLocked()
	loginAge := c.conn.LoginAge()
	c.conn.Unlock()
	if stopped {
		return true
	}
	var t takeover
	resumes := json.Unmarshal([]byte(request), &t) == nil && len(t.ResumeID) > 0 &&
		string(t.ResumeID) == c.options.ResumeID && t.LoginAge <= loginAge
	if !resumes && frontends.PeerAlive(c.conn.Socket) {
		return false
	}
	c.options.End(ErrReplaced)
	return true
}
