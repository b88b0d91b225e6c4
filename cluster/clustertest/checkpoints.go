package clustertest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/wait"
)

// checkpointOptions makes a process write checkpoints every few lease durations. The simulation keeps each copy of the
// store, and returns it only to a node that has read exactly the bytes of its checkpoint from the log.
func (w *simulation) checkpointOptions(p process) *cluster.Checkpoints {
	return &cluster.Checkpoints{
		MaxOverdueBytes: smallBytes,
		Size:            func() uint64 { return 4 << 10 }, // the average
		Rotate:          func(context.Context) error { return nil },
		Copy: func(ctx context.Context) (cluster.StoreCopy, error) {
			copied := NewStore(&Gate{}, nil)
			at := copied.Replace(p.store)
			contents := fmt.Sprintf("%v %v %0500d", at, copied.state.Records, copied.state.Sum)
			w.mu.Lock()
			w.checkpoints[contents] = copied
			w.mu.Unlock()
			if w.intN(10) == 0 {
				return cluster.StoreCopy{}, errors.New("the disk is unreadable")
			}
			write := func(to io.Writer) error {
				_, err := io.WriteString(to, contents)
				return errors.Join(err, wait.Sleep(ctx, w.between(time.Millisecond, lease/10)))
			}
			return cluster.StoreCopy{At: at, Write: write, Close: func() error { return nil }}, nil
		},
	}
}

// restoreCheckpoint replaces the state of process p with a checkpoint, if the log has a newer one.
func (w *simulation) restoreCheckpoint(ctx context.Context, p process) (restored bool) {
	info, err := p.conn.Info(ctx)
	if err != nil {
		return false
	}
	err = cluster.ReadCheckpoint(ctx, p.conn, info.First, info.Last, func(r io.Reader) error {
		contents, _ := io.ReadAll(r) // the reader reports no errors
		w.mu.Lock()
		copied := w.checkpoints[string(contents)]
		w.mu.Unlock()
		if copied == nil || copied.Applied().Seq+1 < info.First {
			return cluster.ErrBadCheckpoint
		}
		if restored = copied.Applied().Seq > p.store.Applied().Seq; restored {
			w.count("checkpoints restored")
			p.store.Replace(copied)
		}
		return nil
	})
	if errors.Is(err, cluster.ErrNoCheckpoint) || errors.Is(err, cluster.ErrBadCheckpoint) {
		w.report("checkpoint: records %d to %d do not hold all data: %v", info.First, info.Last, err)
	}
	return restored
}

// databaseFault injects a fault that only a log with checkpoints survives, or that is aimed at a checkpoint.
func (w *simulation) databaseFault(i int) {
	switch w.intN(4) {
	case 0:
		w.log.Info("fault: the database is full")
		w.server.SetMaxBytes(1)
		time.Sleep(w.between(lease/10, 4*lease))
		w.server.SetMaxBytes(0)
	case 1:
		for deadline := time.Now().Add(5 * lease); !w.server.endsInCheckpoint() && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond)
		}
		w.log.Info("fault: kill during a checkpoint", "target", w.nodes[i].name)
		w.kill(i)
	case 2:
		w.wipe()
		time.Sleep(w.between(time.Millisecond, lease/2))
		w.log.Info("fault: kill during a restore", "target", w.nodes[i].name)
		w.kill(i)
	default:
		w.wipe()
	}
	time.Sleep(w.between(lease, 6*lease)) // lets the log grow, so that it needs checkpoints
}

// wipe kills all nodes, and restarts them with empty stores.
func (w *simulation) wipe() {
	w.log.Info("fault: all nodes lose their disks")
	w.count("wipes")
	for _, n := range w.nodes {
		n.gate.Kill()
	}
	for _, n := range w.nodes {
		n.stop()
		<-n.exited
		w.server.Disconnect(n.conn)
		n.member.Store(nil)
	}
	for i := range w.nodes {
		w.start(i, func(g *Gate) *Store { return NewStore(g, w.applied) })
	}
}

// endsInCheckpoint reports whether the last record is part of a checkpoint.
func (s *Server) endsInCheckpoint() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.entries) == 0 {
		return false
	}
	r, err := cluster.DecodeRecord(s.entries[len(s.entries)-1].data)
	return err == nil && r.Kind == cluster.KindCheckpoint
}
