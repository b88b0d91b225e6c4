package core

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/storage"
)

// reservationNode holds reservations, limited to two per user, on an engine that can restart.
type reservationNode struct {
	*reservations
	t    *testing.T
	fs   *vfs.MemFS
	stop func()
}

func withReservations(t *testing.T, test func(n *reservationNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &reservationNode{t: t, fs: vfs.NewMem(), stop: func() {}}
		n.restart()
		defer func() { n.stop() }()
		test(n)
	})
}

func (n *reservationNode) want(err, target error) {
	n.t.Helper()
	if !errors.Is(err, target) {
		n.t.Fatalf("got error %v, want %v", err, target)
	}
}

func (n *reservationNode) restart() {
	n.stop()
	quiet := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{
		Dir: "data", FS: n.fs, Logger: quiet, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20},
	})
	n.want(err, nil)
	engine, err := Open(Options{Store: db, Committer: db, Boot: boot, Logger: quiet})
	n.want(err, nil)
	n.reservations = &reservations{client: engine.Client(Principal{Broker: true}), prefix: "test/", limit: 2}
	n.stop = func() { n.want(errors.Join(engine.Close(), db.Close()), nil) }
}

func (n *reservationNode) try(id, user string, target error) *reservation {
	n.t.Helper()
	r, err := n.acquire(n.t.Context(), id, user)
	n.want(err, target)
	return r
}

func (n *reservationNode) wantStored(ids ...string) {
	n.t.Helper()
	var got []string
	n.want(n.client.Records(n.t.Context(), n.prefix, "", func(name string, _ []byte) bool {
		got = append(got, name[len(n.prefix):])
		return true
	}), nil)
	if !slices.Equal(got, ids) {
		n.t.Fatalf("the stored reservations are %q, want %q", got, ids)
	}
}

func TestReservationSurvivesRestart(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		n.try("a", "ann", nil)
		n.try("anonymous", "", nil)
		n.restart()
		n.try("a", "eve", ErrForbidden)
		n.try("a", "", ErrForbidden)
		n.try("a", "ann", nil)
		n.wantStored("a")
	})
}

func TestReservationExpiresAfterItsLastConnection(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		n.try("held", "ann", nil)
		n.release(n.try("held", "ann", nil))
		r := n.try("gone", "ann", nil)
		n.idleFor(reservationTTL)
		n.release(r)
		n.try("gone", "eve", ErrForbidden)
		n.idleFor(reservationTTL - time.Second)
		n.try("gone", "eve", ErrForbidden)
		n.idleFor(time.Second)
		n.try("held", "eve", ErrForbidden)
		n.wantStored("held")
		n.try("gone", "eve", nil)
	})
}

// idleFor ages the reservations. Sleeping instead would run the engine's timers for a whole day of fake time.
func (n *reservationNode) idleFor(d time.Duration) {
	for _, r := range n.byID {
		r.idleSince = r.idleSince.Add(-d)
	}
}

func TestUserAtTheLimitLosesOnlyOwnIdleReservations(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		n.release(n.try("a", "ann", nil))
		n.try("e1", "eve", nil)
		for _, id := range []string{"e2", "e3", "e4"} {
			n.release(n.try(id, "eve", nil))
		}
		n.wantStored("a", "e1", "e4")
	})
}

func TestClosingASessionReleasesItsClaimsButKeepsItsReservations(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		open := func(user string) ClaimSession {
			return n.client.engine.Client(Principal{Name: user}).Claims().NewSession(ClaimHolder{})
		}
		ann, eve, key := open("ann"), open("eve"), ClaimKey{Space: n.prefix, Name: "a"}
		claim := Claim{ClaimKey: key, Announced: true}
		var seen []string
		defer n.client.Claims().Watch(func(c Claim, held bool) { seen = append(seen, fmt.Sprint(c.User, " ", held)) })()
		n.want(ann.Reserve(n.t.Context(), key), nil)
		n.want(ann.Acquire(n.t.Context(), claim), nil)
		n.want(ann.Acquire(n.t.Context(), claim), nil)
		eve.Release(key)
		n.want(eve.Acquire(n.t.Context(), claim), ErrClaimed)
		ann.Close()
		n.want(ann.Acquire(n.t.Context(), claim), context.Canceled)
		n.want(eve.Acquire(n.t.Context(), claim), nil)
		n.want(eve.Reserve(n.t.Context(), key), ErrForbidden)
		n.wantStored("a")
		if want := []string{"ann true", "ann false", "eve true"}; !slices.Equal(seen, want) {
			t.Errorf("the watcher saw %q, want %q", seen, want)
		}
	})
}
