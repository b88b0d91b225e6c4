package definitions

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"unicode/utf8"
)

// Apply makes all changes or none, on behalf of a user of the API. It returns once they are stored and in effect on
// this node, and waits briefly for the other nodes. On any node but the writer, it fails with ErrUnavailable.
//
// A standalone broker refuses to change an entry that its files list. The error of a single Op is an *OpError.
func (s *Store) Apply(ctx context.Context, user string, ops ...Op) (result Result, err error) {
	err = s.asWriter(ctx, func() error {
		changed, err := s.plan(ops)
		if err != nil {
			return err
		}
		var batch []*record
		version, now := s.nextVersion()
		for _, e := range changed {
			e.Source = Source{User: user}
			e.Version = version
			e.Time = now
			batch = append(batch, &record{Entry: e, Overrides: s.record(e.Key).file()})
			result.Changed = append(result.Changed, e.Key)
		}
		if err := s.commit(ctx, batch, true); err != nil {
			return err
		}
		return s.releaseLeftovers(result.Changed)
	})
	if err != nil {
		return Result{}, err
	}
	s.RetireFormerHolders(ctx)
	result.PendingShards, result.PendingNodes = s.awaitOthers(ctx)
	return result, nil
}

// Plan returns the entries that Apply would change according to this node's copy, or the error that it would return.
func (s *Store) Plan(ops ...Op) (result Result, err error) {
	changed, err := s.plan(ops)
	for _, e := range changed {
		result.Changed = append(result.Changed, e.Key)
	}
	return result, err
}

// plan validates ops and returns the entries that they change.
func (s *Store) plan(ops []Op) (changed []Entry, err error) {
	listed := make(map[Key]bool, len(ops))
	for i, op := range ops {
		old, _ := s.Get(op.Kind, op.Name)
		err := s.check(op, old)
		if listed[op.Key] {
			err = fmt.Errorf("%w: %s is listed twice", ErrInvalid, op.Key)
		}
		if err != nil {
			return nil, &OpError{i, err}
		}
		listed[op.Key] = true
		if !bytes.Equal(old.Value, op.Value) {
			changed = append(changed, Entry{Key: op.Key, Value: op.Value})
		}
	}
	return changed, nil
}

// check returns why op cannot replace old, which is the zero value if there is no such entry.
func (s *Store) check(op Op, old Entry) error {
	tooLarge := len(op.Value) > MaxValueBytes && op.file == "" // a group in a file can have any number of members
	switch {
	case !slices.Contains(Kinds(), op.Kind):
		return fmt.Errorf("%w: unknown kind %.100q", ErrInvalid, op.Kind)
	case op.Name == "" || len(op.Name) > MaxNameBytes || !utf8.ValidString(op.Name):
		return fmt.Errorf("%w: %s: use a name of 1-%d bytes in UTF-8", ErrInvalid, op.Key, MaxNameBytes)
	case op.Value != nil && (tooLarge || op.Value.Kind() != '{' || !op.Value.IsValid()):
		return fmt.Errorf("%w: %s: use a JSON object of at most %d bytes", ErrInvalid, op.Key, MaxValueBytes)
	case op.MustExist && old.Removed():
		return fmt.Errorf("%s: %w", op.Key, ErrNotFound)
	case !s.clustered && old.Source.File != "" && !bytes.Equal(old.Value, op.Value) && !s.LeftOver(op.Key):
		return fmt.Errorf("%s is %w: edit %s", op.Key, ErrFromFile, old.Source)
	case op.Create && !old.Removed():
		return fmt.Errorf("%s %w", op.Key, ErrExists)
	case op.IfVersion != 0 && op.IfVersion != old.Version:
		return fmt.Errorf("%s was %w; try again", op.Key, ErrChanged)
	}
	return nil
}
