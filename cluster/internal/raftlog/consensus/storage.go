package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

// storage implements raft.Storage.
type storage struct {
	log *wal.Log
	err error // the first failure to read; the node must then discard Raft and all of its output
}

func voters() *pb.ConfState { return &pb.ConfState{Voters: []uint64{1, 2, 3}} }

func (s *storage) InitialState() (*pb.HardState, *pb.ConfState, error) {
	state := s.log.State()
	return &pb.HardState{Term: new(state.Term), Vote: new(state.Vote), Commit: new(s.log.Applied().Index)}, voters(), nil
}

func (s *storage) Entries(lo, hi, maxBytes uint64) ([]*pb.Entry, error) {
	entries, err := s.log.Entries(lo, maxBytes)
	if errors.Is(err, raft.ErrCompacted) {
		return nil, err
	}
	if err == nil && len(entries) == 0 {
		err = fmt.Errorf("read entry %d: %w", lo, raft.ErrUnavailable)
	}
	if err != nil {
		s.fail(err)
		return []*pb.Entry{s.placeholderEntry(lo)}, nil
	}
	n := min(uint64(len(entries)), hi-lo)
	return entries[:n:n], nil
}

// placeholderEntry returns an empty stand-in for an unreadable entry. Raft panics if Entries fails, but it passes an entry on
// only in a Ready, which the node discards once fail has been called.
func (s *storage) placeholderEntry(index uint64) *pb.Entry {
	term, _ := s.log.Term(index)
	return &pb.Entry{Index: new(index), Term: new(term)}
}

// fail records a failure to read, which stops the node at the next Flush.
func (s *storage) fail(err error) {
	if s.err == nil {
		s.err = err
	}
}

func (s *storage) Term(i uint64) (uint64, error) { return s.log.Term(i) }

func (s *storage) LastIndex() (uint64, error) { return s.log.Last().Index, nil }

func (s *storage) FirstIndex() (uint64, error) { return s.log.Snapshot().Index + 1, nil }

func (s *storage) Snapshot() (*pb.Snapshot, error) {
	p := s.log.Snapshot()
	return &pb.Snapshot{
		Data:     wal.EncodeEntry(p.Bounds, nil),
		Metadata: &pb.SnapshotMetadata{ConfState: voters(), Index: new(p.Index), Term: new(p.Term)},
	}, nil
}

func decodeSnapshot(s *pb.Snapshot) *wal.Point {
	bounds, _ := wal.DecodeBounds(s.GetData())
	return &wal.Point{Index: s.GetMetadata().GetIndex(), Term: s.GetMetadata().GetTerm(), Bounds: bounds}
}

// newRaftLogger returns a logger that writes Raft's account of its elections at debug level.
func newRaftLogger(logger *slog.Logger) raft.Logger {
	if !logger.Enabled(context.Background(), slog.LevelDebug) {
		return &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)}
	}
	return &raft.DefaultLogger{Logger: slog.NewLogLogger(logger.Handler(), slog.LevelDebug)}
}
