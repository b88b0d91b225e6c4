package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/declared"
)

const sectionQueues = "queues"

// queueSection implements declared.Section for the queues. It never deletes one.
type queueSection struct {
	state        *declaredState
	declarations *declarations
	client       *core.Client
	policies     settings.Policies // those after the pass; may be nil
	// formerPolicies means that these are not the policies which the configuration has.
	formerPolicies bool

	// Set by Survey.
	departed map[string]departedSettings // by queue
	kept     []declared.Change
}

// departedSettings lists the parts of a queue's settings that are no longer declared; see queuesettings.Settings.Parts.
type departedSettings struct {
	queue core.Queue
	parts []string
}

func queueKey(name, part string) declared.Key {
	return declared.Key{Section: sectionQueues, Name: name, Part: part}
}

// Survey implements declared.Section.
func (s *queueSection) Survey(ctx context.Context, memory declared.Memory) (declared.Survey, error) {
	byName := s.declarations.byName
	survey := declared.Survey{Section: sectionQueues, Empty: len(byName) == 0, Entries: map[declared.Key]string{}}
	for name, d := range byName {
		survey.Entries[queueKey(name, "")] = ""
		for part, value := range d.Stated().Parts() {
			survey.Entries[queueKey(name, part)] = value
		}
	}
	missing := map[string][]string{}
	for _, k := range memory.Missing(survey) {
		missing[k.Name] = append(missing[k.Name], k.Part)
	}
	departed := map[string]departedSettings{}
	s.departed = nil
	s.kept = nil
	for name, parts := range missing {
		q, err := s.client.Queue(ctx, name)
		if errors.Is(err, core.ErrNoQueue) {
			continue
		} else if err != nil {
			return survey, fmt.Errorf("queue %s: %w", name, err)
		}
		// A former queue is remembered by its ID, so that idle_expiry spares it, but not a later queue with its name.
		if k, id := queueKey(name, ""), fmt.Sprint(q.ID); byName[name] == nil {
			if !memory.Declared(k, "") && !memory.Declared(k, id) {
				continue
			}
			survey.Entries[k] = id
		}
		departures := s.departuresOf(q, parts, memory)
		survey.Departures = append(survey.Departures, departures...)
		d := departedSettings{queue: q}
		for _, departure := range departures {
			d.parts = append(d.parts, departure.Part)
		}
		if d.parts != nil {
			departed[name] = d
		}
	}
	s.departed = departed
	return survey, nil
}

// departuresOf returns the missing parts of a queue's settings that still have their declared values.
func (s *queueSection) departuresOf(q core.Queue, missing []string, memory declared.Memory) (all []declared.Departure) {
	own := queuesettings.Own(q.Config).Parts()
	// byCommand reports whether the queue has a value that no version of the configuration has given it.
	byCommand := func(part string) bool {
		value, isSet := own[part]
		d := s.declarations.byName[q.Name]
		isDeclared := d != nil && d.Stated()[part] != nil
		return isSet && !isDeclared && !memory.Declared(queueKey(q.Name, part), value)
	}
	for _, part := range missing {
		value, isSet := own[part]
		if !isSet {
			continue
		}
		change := queueChange(declared.Removed, q.Name, part, value, "")
		// A limit of receives would discard messages without its dead-letter queue, which in turn needs a limit.
		needed := part == queuesettings.KeyDeadLetterQueue && byCommand(queuesettings.KeyMaxReceives)
		needed = needed || (part == queuesettings.KeyMaxReceives && byCommand(queuesettings.KeyDeadLetterQueue))
		if needed || byCommand(part) {
			change.Action = declared.Kept
			s.kept = append(s.kept, change)
			continue
		}
		all = append(all, declared.Departure{Key: queueKey(q.Name, part), Undo: change})
	}
	return all
}

// updateOf returns what the section does to an existing queue if the given departures are undone.
func (s *queueSection) updateOf(name string, undo map[declared.Key]bool) queuesettings.Update {
	u := queuesettings.Update{Declared: s.declarations.byName[name]}
	for _, part := range s.departed[name].parts {
		if undo[queueKey(name, part)] {
			u.Undo = append(u.Undo, part)
		}
	}
	return u
}

// updates is like updateOf for every queue that the section changes.
func (s *queueSection) updates(undo map[declared.Key]bool) map[string]queuesettings.Update {
	all := map[string]queuesettings.Update{}
	for name := range s.declarations.byName {
		all[name] = s.updateOf(name, undo)
	}
	for name := range s.departed {
		if u := s.updateOf(name, undo); u.Undo != nil {
			all[name] = u
		}
	}
	return all
}

// Apply implements declared.Section.
func (s *queueSection) Apply(ctx context.Context, pass *declared.Pass) error {
	pass.Changed(s.kept...)
	updates := s.updates(pass.Undo)
	if s.formerPolicies {
		s.withholdLimits(ctx, pass, updates)
	}
	if pass.DryRun {
		for name, u := range updates {
			s.predict(ctx, pass, name, u)
		}
		return nil
	}

	// The former queues come first, because their settings may stand in the way of the declared ones.
	groups := [][]string{slices.DeleteFunc(slices.Collect(maps.Keys(updates)), func(name string) bool {
		return updates[name].Declared != nil
	})}
	for _, group := range s.declarations.groups {
		var names []string
		for _, q := range group {
			names = append(names, q.Name)
		}
		groups = append(groups, names)
	}
	var mu sync.Mutex
	var refused []string
	for _, names := range groups {
		err := concurrently(len(names), func(i int) error {
			name := names[i]
			err := s.applyQueue(ctx, pass, name, updates[name])
			if !isRefusal(err) {
				return refuseOrFail(pass, sectionQueues, name, "queue "+name, err)
			}
			// Apply the settings that involve no other queue or shard. The second attempt reports errors.
			_ = s.update(ctx, pass, name, updates[name], "dead_letter.", "shards", "copy_to", "forward_to",
				"publish_topic", settings.KeyHistory, settings.KeyDeliveryRate)
			mu.Lock()
			defer mu.Unlock()
			refused = append(refused, name)
			return nil
		})
		if err != nil {
			return err
		}
	}
	// Queues that refer to each other may have been refused because the other one was not updated yet.
	for _, name := range refused {
		err := s.applyQueue(ctx, pass, name, updates[name])
		if err = refuseOrFail(pass, sectionQueues, name, "queue "+name, err); err != nil {
			return err
		}
	}
	return nil
}

// withholdLimits removes from the updates each limit of receives whose dead-letter queue comes from a policy that is not in
// effect. It would discard the messages that fail.
func (s *queueSection) withholdLimits(ctx context.Context, pass *declared.Pass, updates map[string]queuesettings.Update) {
	for name, u := range updates {
		if u.Declared == nil || u.Declared.Config.Redelivery.MaxReceives == 0 {
			continue
		}
		current := u.Declared.Config
		if q, err := s.client.Queue(ctx, name); err == nil {
			current = q.Config
		}
		if u.Predict(name, current, s.policies).Redelivery.DeadLetterQueue == "" {
			u.Declared = u.Declared.Without(queuesettings.KeyMaxReceives)
			updates[name] = u
			pass.Refuse(sectionQueues, name, "queue "+name, errLimitWithheld)
		}
	}
}

var errLimitWithheld = errors.New("dead_letter.max_receives waits for the policy that has its dead-letter queue")

func queueChange(action declared.Action, name, setting, old, next string) declared.Change {
	return declared.Change{Action: action, Subject: "queue " + name, Queue: name, Setting: setting, Old: old, New: next}
}

func creationOf(name string, d *queuesettings.Declaration) declared.Change {
	return queueChange(declared.Created, name, "", "", declared.Summary(d.Stated().Texts()))
}

// reportChanges reports what an update changes, but not what a change of the policies does.
func reportChanges(pass *declared.Pass, name string, u queuesettings.Update, before, after settings.QueueConfig) {
	for _, c := range queuesettings.Compare(before, after) {
		if u.Concerns(c.Key) {
			pass.Changed(queueChange(declared.Changed, name, c.Key, c.Old, c.New))
		}
	}
}

// predict reports the changes that applyQueue would attempt.
func (s *queueSection) predict(ctx context.Context, pass *declared.Pass, name string, u queuesettings.Update) {
	q, err := s.client.Queue(ctx, name)
	if errors.Is(err, core.ErrNoQueue) && u.Declared != nil {
		pass.Changed(creationOf(name, u.Declared))
		return
	} else if err != nil {
		pass.Refuse(sectionQueues, name, "queue "+name, err)
		return
	}
	reportChanges(pass, name, u, q.Config, u.Predict(name, q.Config, s.policies))
	if u.Declared == nil {
		return
	}
	for _, c := range u.Declared.Changes(q.Config) {
		if queuesettings.Fixed(c.Key, q.Config.Kind == settings.KindFIFO) {
			pass.Refuse(sectionQueues, name, "queue "+name, errors.New(c.Key+" "+cannotChange(c)))
		}
	}
}

func (s *queueSection) applyQueue(ctx context.Context, pass *declared.Pass, name string, u queuesettings.Update) error {
	if u.Declared == nil {
		return s.update(ctx, pass, name, u)
	}
	_, created, err := s.client.Declare(ctx, name, u.Declared.Config.Clone())
	if errors.Is(err, core.ErrUpgradePending) {
		// Create the queue without the new settings, or a client might create it with the wrong kind.
		cfg := u.Declared.Config.Clone()
		cfg.History = 0
		cfg.DeliveryRate = ""
		cfg.Explicit = slices.DeleteFunc(cfg.Explicit, func(key string) bool {
			return key == settings.KeyHistory || key == settings.KeyDeliveryRate
		})
		_, created, _ = s.client.Declare(ctx, name, cfg)
	}
	if created {
		pass.Changed(creationOf(name, u.Declared))
	} else if err == nil {
		return s.update(ctx, pass, name, u)
	}
	return err
}

// errUnchanged makes Client.Configure return without storing anything.
var errUnchanged = errors.New("the queue already has the declared settings")

// update changes an existing queue, except for the settings whose keys have one of the prefixes.
func (s *queueSection) update(
	ctx context.Context, pass *declared.Pass, name string, u queuesettings.Update, except ...string,
) error {
	excepted := func(key string) bool {
		return slices.ContainsFunc(except, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
	}
	u.Undo = slices.DeleteFunc(slices.Clone(u.Undo), excepted)
	before, err := s.client.Queue(ctx, name)
	if err != nil {
		return err
	}
	after, err := s.client.Configure(ctx, name, func(c *settings.QueueConfig) error {
		old := c.Clone()
		patch := u.Patch(*c)
		maps.DeleteFunc(patch, func(key string, _ any) bool { return excepted(key) })
		// A value that is already right must still become explicit, so that no policy overrides it.
		err := patch.Apply(c, nil)
		changed := len(u.Undo) > 0 || !slices.Equal(old.Explicit, c.Explicit) || patch.Differences(old, *c) != nil
		if err != nil || changed {
			return err
		}
		return errUnchanged
	})
	if errors.Is(err, errUnchanged) {
		s.state.review(before)
		return nil
	}
	if err == nil {
		reportChanges(pass, name, u, before.Config, after.Config)
	}
	return err
}
