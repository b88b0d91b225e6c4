package raftlog

import (
	"bytes"
	"encoding/hex"
	"net"
	"reflect"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

// frozenFrames returns a frame of each kind by its encoding, which nodes of different releases must agree on.
func frozenFrames() map[string]frame {
	return map[string]frame{
		"0100000000":         {},
		"050000000108082002": {body: &pb.Message{Type: pb.MsgHeartbeat.Enum(), Term: new(uint64(2))}},
		"2200000002010000000000000001020000000000000003000000000000000400000000000000": {body: &consensus.Survey{Round: 1, Response: true, Term: 2, Last: consensus.Position{Term: 3, Index: 4}}},
		"09000000030500000000000000": {body: &leadership{Term: 5}},
		"290000000401000000000000000200000000000000010103000000040000000000000005000000060100000061": {
			&request{ID: 1, Term: 2, Op: consensus.OpAppend, Resent: true, Generation: 3, Seq: 4, MaxBytes: 5, To: 6},
			[][]byte{[]byte("a")},
		},
		"290000000501000000000000000102000000030000000000000004000000000000000500000000000000010203": {body: &response{
			ID: 1, Outcome: consensus.Accepted, Bounds: wal.Bounds{Generation: 2, Trimmed: 3, Last: 4}, Bytes: 5,
			Replicas: [3]consensus.ReplicaState{consensus.Behind, consensus.Current, consensus.Candidate},
		}},
	}
}

func TestFramesKeepTheirEncoding(t *testing.T) {
	for want, f := range frozenFrames() {
		b := f.append(nil)
		if got := hex.EncodeToString(b); got != want {
			t.Errorf("a frame is encoded as %s, want %s", got, want)
		}
		decoded, err := decodeFrame(b[lengthBytes:])
		if err != nil || reflect.TypeOf(decoded.body) != reflect.TypeOf(f.body) || !bytes.Equal(decoded.append(nil), b) {
			t.Errorf("%s was decoded as %+v, %v", want, decoded, err)
		}
	}
}

// FuzzStream sends arbitrary bytes to a stream. Each frame that it accepts must survive another round trip.
func FuzzStream(f *testing.F) {
	for _, frame := range frozenFrames() {
		f.Add(frame.append(frame.append(nil)))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		near, far := net.Pipe()
		go func() {
			_, _ = far.Write(b) // fails if the stream has rejected a frame
			_ = far.Close()
		}()
		_ = newStream(near).run(func(frames []frame) {
			for _, f := range frames {
				encoded := f.append(nil)
				again, err := decodeFrame(encoded[lengthBytes:])
				if err != nil || !bytes.Equal(again.append(nil), encoded) {
					t.Errorf("%+v was decoded as %+v, %v", f, again, err)
				}
			}
		})
	})
}
