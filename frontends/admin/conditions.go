package admin

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
)

// condition is the parameter if_version of a request that changes a resource.
type condition struct {
	given    bool
	version  uint64 // 0 means that the resource must not exist
	resource string // names the resource in errors
}

// parseCondition returns the condition of a request for the named resource.
func parseCondition(r *http.Request, kind, name string) (c condition, err error) {
	query := r.URL.Query()
	if !query.Has("if_version") {
		return c, nil
	}
	c = condition{given: true, resource: fmt.Sprintf("%s %.200q", kind, name)}
	if c.version, err = strconv.ParseUint(query.Get("if_version"), 10, 64); err != nil {
		return c, fmt.Errorf("%w: if_version must be the version of the %s, or 0 for a new one", errBadRequest, kind)
	}
	return c, nil
}

// parseCreation is like parseCondition for a request that can only create a resource.
func parseCreation(r *http.Request, kind, name string) (condition, error) {
	c, err := parseCondition(r, kind, name)
	if c.version != 0 {
		return c, fmt.Errorf("%w: if_version must be 0, because this request cannot change a %s", errBadRequest, kind)
	}
	return c, err
}

// check tests the condition against the current version, which is 0 if the resource does not exist.
func (c condition) check(current uint64) error {
	switch {
	case !c.given, current == c.version:
		return nil
	case c.version == 0:
		return c.errExists()
	}
	return c.errChanged()
}

func (c condition) errExists() error { return fmt.Errorf("%s %w", c.resource, definitions.ErrExists) }

func (c condition) errChanged() error {
	return fmt.Errorf("%s was removed or %w", c.resource, definitions.ErrChanged)
}

// missingAsChanged returns err, unless that says that the resource is missing although the condition requires a version.
func (c condition) missingAsChanged(err error, missing ...error) error {
	for _, target := range missing {
		if c.version != 0 && errors.Is(err, target) {
			return c.errChanged()
		}
	}
	return err
}

// client returns a client whose changes depend on the condition. It must be on shard 0.
func (c condition) client(base *core.Client) *core.Client {
	if !c.given {
		return base
	}
	return base.If(func(current any) error {
		switch current := current.(type) {
		case core.Queue:
			return c.check(queueVersion(current))
		case core.Binding:
			return c.check(bindingVersion(&current))
		case core.NamedSchedule:
			return c.check(scheduleVersion(apiSchedule(current, true)))
		}
		return c.check(0)
	})
}

// apply makes op depend on the condition.
func (c condition) apply(op definitions.Op) definitions.Op {
	if c.given {
		op.IfVersion = c.version
		op.Create = c.version == 0
		op.MustExist = op.MustExist && c.version == 0
	}
	return op
}

// contentVersion returns the version of a resource that stores none. It is never 0, and JavaScript can represent it.
func contentVersion(content ...any) uint64 {
	const bits = 53
	sum := sha256.Sum256(jsonLine(content))
	return max(1, binary.BigEndian.Uint64(sum[:])>>(64-bits))
}

// queueVersion covers a queue's own settings, and differs for a new queue with the same name. A pause keeps it.
func queueVersion(q core.Queue) uint64 {
	return contentVersion(q.CreatedAt, queuesettings.Own(q.Config))
}

func bindingVersion(b *core.Binding) uint64 { return contentVersion(b.Origin, b.Options) }

// scheduleVersion covers everything but the time of the next run.
func scheduleVersion(s adminapi.Schedule) uint64 {
	s.Next = time.Time{}
	s.Error = ""
	return contentVersion(s)
}
