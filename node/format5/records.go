package format5

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// Prefixes of the names of records.
const (
	bindingRecords = "binding/"
	clientRecords  = "client/"
)

// record converts a named record. It returns an empty name for one that has become part of another.
func (c *converter) record(name string, value []byte) (newName string, newValue []byte, err error) {
	switch kind, rest, _ := strings.Cut(name, "/"); kind {
	case "receipt-key", "retained-by", "lease-cover", "trim-set":
		return name, value, nil
	case "binders":
		return "", nil, nil
	case "unclean-term":
		r := change.Reader{Rest: value}
		r.Byte()
		value = seqRecord(readUint32(&r))
		return "unclean-below", value, finish(&r)
	case "retained":
		value, err = c.message(value)
		return name, value, err
	case "move":
		value, err = c.moveTask(value)
		return name, value, err
	case "source":
		if deadLetter, source, ok := cutByLength(rest); ok {
			return "source/" + withLength(c.queueName(deadLetter), c.queueName(source)), value, nil
		}
	case "binding":
		if queue, filter, ok := cutByLength(rest); ok {
			value, err = c.binding(queue, filter, value)
			return bindingRecords + withLength(c.queueName(queue), filter), value, err
		}
	case "client":
		return c.clientRecord(rest, value)
	}
	return "", nil, errUnsupported
}

// withLength joins a queue name and what follows it in the name of a record.
func withLength(queue, rest string) string { return fmt.Sprintf("%03x/%s/%s", len(queue), queue, rest) }

// cutByLength reverses withLength.
func cutByLength(name string) (queue, rest string, ok bool) {
	length, rest, _ := strings.Cut(name, "/")
	n, err := strconv.ParseUint(length, 16, 16)
	if err != nil || n >= uint64(len(rest)) {
		return "", "", false
	}
	return rest[:n], rest[n+1:], true
}

// lookUp returns the value of a named record after its version byte, or nil.
func (c *converter) lookUp(name string) (found []byte, err error) {
	err = c.old.Scan("a"+name, func(key, value []byte) error {
		if len(key) == 1+len(name) && len(value) > 0 {
			found = slices.Clone(value[1:])
		}
		return nil
	})
	return found, err
}

// binding converts versions 1 to 3 of a binding, and appends its users, who had a record of their own.
func (c *converter) binding(queue, filter string, value []byte) ([]byte, error) {
	r := change.Reader{Rest: value}
	version := r.Byte()
	if version < 1 || version > 3 {
		return nil, errUnsupported
	}
	queueID := r.Uvarint()
	stored, err := c.lookUp("binders/" + withLength(queue, filter))
	if err != nil {
		return nil, err
	}
	users := change.Reader{Rest: stored}
	if users.Uvarint() != queueID { // left from a deleted queue of the same name
		users.Rest = nil
	}
	encodedUsers := users.Rest
	owner := c.owners[queue]
	if owner == "" && len(encodedUsers) > 0 {
		owner = access.ReadUser(&users).Name
	}

	out := append(binary.AppendUvarint([]byte{1}, queueID), r.Take(2)...) // origin and QoS
	var accept byte
	if version > 1 {
		accept = r.Byte()
	}
	out = change.AppendString(append(out, accept), publisherID(string(r.Bytes()), owner))
	out = change.AppendBytes(out, r.Bytes()) // the frontend's data
	var selector []byte
	if version > 2 {
		selector = r.Bytes()
	}
	return append(change.AppendBytes(out, selector), encodedUsers...), finish(&r)
}

// moveFailures maps the failure of a move task to format 7, which has none for a destination of the wrong kind.
var moveFailures = [...]core.MoveFailure{
	core.MoveFailureNone, core.MoveFailureNoDestination, core.MoveFailureNoOrigin, core.MoveFailureNoDestination,
	core.MoveFailureFull, core.MoveFailureUnreadable, core.MoveFailureTime,
}

// moveTask converts a move task. One that is running starts its scan again, and ends after as many messages as it
// had to move.
func (c *converter) moveTask(value []byte) ([]byte, error) {
	const running, skipUnroutable = 0, 2
	r := change.Reader{Rest: value}
	version := r.Byte()
	status := r.Byte()
	failure := r.Byte()
	if version < 1 || version > skipUnroutable || int(failure) >= len(moveFailures) {
		return nil, errUnsupported
	}
	out := change.AppendBool([]byte{1, status, byte(moveFailures[failure])}, version == skipUnroutable)
	out = append(out, 0, 0) // does not delete; kind of the next lane
	for range 5 {           // three IDs, the rate and the start time
		out = binary.AppendUvarint(out, r.Uvarint())
	}
	toMove := r.Uvarint()
	moved := r.Uvarint()
	expired := r.Uvarint()
	var limit uint64
	if status == running {
		limit = toMove
	}
	newest := (c.term+1)<<counterBits - 1
	for _, n := range [...]uint64{toMove, moved, expired, 0, moved + expired, toMove, limit, newest, 0, 0} {
		out = binary.AppendUvarint(out, n)
	}
	out = change.AppendString(out, c.queueName(string(r.Bytes())))
	out = change.AppendString(out, c.queueName(string(r.Bytes())))
	return change.AppendString(out, ""), finish(&r) // no filter
}

// shardedMoveTask converts the JSON record of a move task that spans shards. Its options and the progress on each shard
// become objects of their own. The fields that they replace stay, and are ignored.
func (c *converter) shardedMoveTask(value []byte) ([]byte, error) {
	var task struct {
		ID             change.Seq       `json:"id"`
		UID            change.QID       `json:"uid"`
		Source         string           `json:"source"`
		Destination    string           `json:"destination"`
		Rate           int              `json:"rate"`
		SkipUnroutable bool             `json:"skip_unroutable"`
		Options        core.MoveOptions `json:"options"`
		StartedAt      int64            `json:"started_at"`
		Canceled       bool             `json:"canceled"`
		Shares         []struct {
			Shard    int               `json:"shard"`
			Started  bool              `json:"started"`
			State    core.MoveState    `json:"state"`
			Failure  core.MoveFailure  `json:"failure"`
			ToMove   int64             `json:"to_move"`
			Moved    int64             `json:"moved"`
			Expired  int64             `json:"expired"`
			Progress core.MoveProgress `json:"progress"`
		} `json:"shares"`
	}
	if len(value) == 0 || json.Unmarshal(value[1:], &task) != nil {
		return nil, errUnsupported
	}
	task.Options = core.MoveOptions{
		Source: c.queueName(task.Source), Destination: c.queueName(task.Destination),
		Rate: task.Rate, SkipUnroutable: task.SkipUnroutable,
	}
	for i := range task.Shares {
		s := &task.Shares[i]
		if int(s.Failure) >= len(moveFailures) {
			return nil, errUnsupported
		}
		s.Failure = moveFailures[s.Failure]
		s.Progress = core.MoveProgress{
			ToMove: s.ToMove, Moved: s.Moved, Expired: s.Expired, Examined: s.Moved + s.Expired, ToExamine: s.ToMove,
		}
	}
	text, err := json.Marshal(&task)
	return slices.Concat(value[:1], text), err
}

// clientRecord converts the record of a frontend or of the shard router.
func (c *converter) clientRecord(name string, value []byte) (newName string, newValue []byte, err error) {
	if strings.HasPrefix(name, "shards/moves/") {
		value, err = c.shardedMoveTask(value)
		return clientRecords + name, value, err
	}
	segments := append(strings.SplitN(name, "/", 4), "", "", "")
	if segments[0] != "mqtt" {
		return clientRecords + name, value, nil
	}
	oldKey := segments[2]
	key := strings.TrimPrefix(c.queueName(state.Queue(oldKey)), sessionQueues)
	switch segments[1] {
	case "groups":
		return "", nil, nil
	case "session":
		value, err = c.session(oldKey, value)
		return clientRecords + state.Name(key), value, err
	case "in":
		return clientRecords + state.In(key) + segments[3], value, nil
	case "out":
		return clientRecords + state.Out(key) + segments[3], value, nil
	case "replay":
		return clientRecords + state.Replays(key) + segments[3], value, nil
	}
	return "", nil, errUnsupported
}

// session converts an MQTT session. The groups of a will's user had a record of their own.
func (c *converter) session(key string, value []byte) ([]byte, error) {
	const connected, hasWill, hasSent, hasQueue, newHasQueue = 1, 2, 4, 16, 4
	r := change.Reader{Rest: value}
	versions := r.Take(2) // of the client record and of the session
	flags := r.Byte()
	newFlags := flags & (connected | hasWill)
	if flags&hasQueue != 0 {
		newFlags |= newHasQueue
	}
	fields := r.Rest
	skip(&r, "ssnnn") // client ID, user, expiry, deadline, time of the will
	var groups []byte
	if flags&hasWill != 0 {
		skip(&r, "bbssnnsss") // as state.Will, up to its user properties
		for n := r.Uvarint(); n > 0 && !r.Failed; n-- {
			skip(&r, "ss")
		}
		var err error
		if groups, err = c.willGroups(key); err != nil {
			return nil, err
		}
	}
	if r.Failed {
		return nil, errUnsupported
	}
	out := slices.Concat(versions, []byte{newFlags}, fields[:len(fields)-len(r.Rest)], groups, r.Rest)
	if flags&hasSent == 0 {
		out = append(out, 0)
	}
	if _, err := state.Decode(out[1:]); err != nil {
		return nil, errUnsupported
	}
	return out, nil
}

// willGroups returns the encoded groups of a session's user.
func (c *converter) willGroups(key string) ([]byte, error) {
	text, err := c.lookUp(clientRecords + "mqtt/groups/" + key)
	var groups []string
	if len(text) > 0 && json.Unmarshal(text, &groups) != nil {
		return nil, errUnsupported
	}
	out := binary.AppendUvarint(nil, uint64(len(groups)))
	for _, group := range groups {
		out = change.AppendString(out, group)
	}
	return out, err
}

// skip reads one field for each letter of layout: a byte (b), a uvarint (n) or a string (s).
func skip(r *change.Reader, layout string) {
	for _, field := range layout {
		switch field {
		case 'b':
			r.Byte()
		case 'n':
			r.Uvarint()
		case 's':
			r.Bytes()
		}
	}
}
