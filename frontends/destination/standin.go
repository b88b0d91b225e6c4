package destination

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/plugins"
)

// standInSpace holds a claim for each StandIn of a named destination, through which a client can ask it to end.
const standInSpace = "destination/stand-in"

// secretTopicSpace holds an announced claim for each temporary topic whose name is a secret token. No client is told about them.
const secretTopicSpace = "destination/secret-topic"

// standInWait is how long a client that has moved here from another site waits for its destination's stand-in to end.
const standInWait = 3 * time.Second

// ErrOtherOwner reports that the name of another site's temporary destination belongs to a different user at this site, who
// would get the replies.
var ErrOtherOwner = errors.New("the name of the temporary destination belongs to different users at the two sites")

// Replyable reports whether n is a temporary destination for which a bridge can keep a [StandIn].
func (n Name) Replyable() bool {
	if _, secret := n.token(); secret {
		return true
	}
	// In an address, these characters would add destinations or options.
	return n.Kind >= TempQueue && ValidTemporaryName(n.Text) && !strings.ContainsAny(n.Text, ",?")
}

// Temporary describes a temporary destination or its [StandIn]. A later destination of the same name compares as different.
type Temporary struct {
	Queue, Topic string // the core queue or topic; exactly one is set
	Owner        string // the user who created the destination; empty if anonymous
	id           core.QID
}

// FindTemporary returns a destination that is [Name.Replyable], or [ErrNotFound]. It authorizes nothing. The client must own
// [TemporaryPrefix].
func FindTemporary(ctx context.Context, client *core.Client, n Name) (Temporary, error) {
	var found claim.Claim
	var err error
	if token, _ := n.token(); n.Kind == Queue {
		found.Value = TokenQueue(token)
	} else {
		found, err = client.Claims().Lookup(ctx, n.claimKey())
	}
	t := Temporary{Topic: found.Value, Owner: found.User}
	if err == nil && (n.Kind == Queue || n.Kind == TempQueue) {
		var q core.Queue
		q, err = client.Queue(ctx, found.Value)
		t = Temporary{Queue: found.Value, Owner: found.User, id: q.ID}
		if n.Kind == Queue && q.Creator != nil {
			t.Owner = *q.Creator
		}
	}
	if errors.Is(err, claim.ErrNoClaim) || isNoQueue(err) {
		err = temporaryNotFound(n)
	}
	return t, err
}

// RegisterTopic lets bridges find the temporary topic with the given token until the connection ends. A frontend calls it for
// the temporary topics that it creates without [Conn.CreateTemporary].
func (c *Conn) RegisterTopic(token string) error {
	topic := TemporaryTopicPrefix + token
	key := TopicName(topic).claimKey()
	return c.claims.Acquire(c.conn.Context(), claim.Claim{Key: key, Value: topic, Announced: true})
}

// A StandIn takes the place of another site's temporary destination. Clients see it, and are authorized to send to it, as if
// its owner had created it here. Only the bridge can read its queue.
type StandIn struct {
	Queue string // the memory queue that collects the replies

	client *core.Client
	claims claim.Session
	holder *core.Owner
}

// StandInOptions describes a [StandIn].
type StandInOptions struct {
	Name    Name            // must be Replyable
	Owner   string          // see Temporary.Owner
	Account *budget.Account // charged for the queue
	// End reports that the stand-in must be closed. It must not block.
	End func(reason error)
	// Stale, if set, reports whether the other site is unreachable. The owner can then create the destination here instead.
	Stale func() bool
}

// OpenStandIn creates a stand-in, which the caller must close. If the name exists, it returns [ErrInUse] or [ErrOtherOwner]. The
// broker's clients must own [TemporaryPrefix].
func OpenStandIn(ctx context.Context, b plugins.Broker, o StandInOptions) (*StandIn, error) {
	if !o.Name.Replyable() {
		return nil, fmt.Errorf("%w: %.300q is not the name of a temporary destination", ErrInvalid, o.Name.Text)
	}
	principal := core.Principal{Name: o.Owner, Broker: true, OwnedPrefixes: []string{TemporaryPrefix}}
	s := &StandIn{client: b.Client(principal)}
	s.holder = s.client.NewOwner()
	s.holder.Account = o.Account
	s.claims = s.client.Claims().NewSession(claim.Holder{Lost: o.End, Challenged: func(_ claim.Key, user string) bool {
		yields := user == o.Owner && o.Stale != nil && o.Stale()
		if yields {
			o.End(ErrReplaced)
		}
		return yields
	}})
	err := s.declare(ctx, o.Name)
	if errors.Is(err, claim.ErrClaimed) || errors.Is(err, core.ErrQueueExists) {
		err = fmt.Errorf("%w: the temporary destination %.300q exists", ErrInUse, o.Name.Text)
		t, missing := FindTemporary(ctx, s.client, o.Name)
		if missing == nil && o.Name.Kind != Queue && t.Owner != o.Owner {
			err = fmt.Errorf("%w: %.300q", ErrOtherOwner, o.Name.Text)
		}
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// declare creates the stand-in's queue, and then announces its name.
func (s *StandIn) declare(ctx context.Context, n Name) error {
	// The requester is at another site and cannot be told of an overflow, so the queue refuses further replies.
	cfg := settings.QueueConfig{Kind: settings.KindMemory, Overflow: settings.OverflowClose}
	if token, _ := n.token(); n.Kind == Queue {
		s.Queue = TokenQueue(token)
		_, err := s.client.DeclareMemory(s.Queue, cfg, s.holder, nil)
		return err
	}
	s.Queue = TemporaryPrefix + "stand-in/" + NewToken()
	if token, secret := n.token(); secret {
		topic := TemporaryTopicPrefix + token
		if err := s.claims.Acquire(ctx, claim.Claim{Key: n.claimKey(), Value: topic, Announced: true}); err != nil {
			return err
		}
		if _, err := s.client.DeclareMemory(s.Queue, cfg, s.holder, nil); err != nil {
			return err
		}
		return s.client.Bind(ctx, core.Binding{Filter: topic, Queue: s.Queue})
	}
	// The reservation keeps other users from getting late replies after the stand-in has ended.
	err := s.claims.Reserve(ctx, claim.Key{Space: connectionSpace, Name: n.Text[:strings.LastIndexByte(n.Text, ':')]})
	if errors.Is(err, core.ErrForbidden) {
		return fmt.Errorf("%w: %.300q", ErrOtherOwner, n.Text)
	}
	if err == nil {
		_, err = s.client.DeclareMemory(s.Queue, cfg, s.holder, nil)
	}
	announced := claim.Claim{Key: n.claimKey(), Value: s.Queue, Announced: true}
	if err == nil && n.Kind == TempTopic {
		announced.Value = TemporaryTopicPrefix + NewToken()
		err = s.client.Bind(ctx, core.Binding{Filter: announced.Value, Queue: s.Queue})
	}
	if err == nil {
		err = s.claims.Acquire(ctx, announced)
	}
	if err == nil {
		err = s.claims.Acquire(ctx, claim.Claim{Key: n.standInKey()})
	}
	return err
}

func (n Name) standInKey() claim.Key { return claim.Key{Space: standInSpace, Name: n.ReplyTo()} }

// Close withdraws the stand-in, and discards the replies that it still holds. It does nothing if s is nil or closed.
func (s *StandIn) Close() {
	if s != nil {
		s.claims.Close()
		_ = s.holder.Release(nil) // fails only if the engine has stopped, which ends the queue too
	}
}

// awaitStandIn gives the stand-in of a destination that the client is about to create some time to end. A client that fails over
// from another site creates its destinations again.
func (c *Conn) awaitStandIn(n Name) {
	if _, err := c.findTemporary(n); err == nil {
		// If the stand-in stays, creating the destination fails.
		_, _ = c.client.Claims().Challenge(c.conn.Context(), n.standInKey(), c.user, standInWait)
	}
}

// SubscribeStandIn lets a bridge collect the replies for a temporary destination of its own site, which the given user has
// created. The stand-in ends with the subscription. See [OpenStandIn] for the errors.
func (c *Conn) SubscribeStandIn(n Name, owner string) (*Subscription, error) {
	if err := c.authorizeBridge(); err != nil {
		return nil, err
	}
	options := StandInOptions{Name: n, Owner: owner, Account: c.conn.Account, End: c.options.End}
	standIn, err := OpenStandIn(c.conn.Context(), c.server.options.Broker, options)
	if err != nil {
		return nil, err
	}
	s, err := c.Subscribe(Source{Label: n.Text, Queue: standIn.Queue, Temporary: true}, SubscribeOptions{})
	if err != nil {
		standIn.Close()
		return nil, err
	}
	s.standIn = standIn
	s.Options.Authorize = c.authorizeBridge
	return s, nil
}

func (c *Conn) authorizeBridge() error {
	if !c.client.IsBridge() {
		return fmt.Errorf("%w: %w", core.ErrForbidden, core.ErrNotBridge)
	}
	return nil
}
