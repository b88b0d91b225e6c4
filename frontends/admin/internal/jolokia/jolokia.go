// Package jolokia serves reads of ActiveMQ's broker, queue and topic MBeans in the Jolokia protocol. The caller
// authenticates the requests and supplies the counts.
package jolokia

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"time"
)

// Path is the URL path at which ActiveMQ serves Jolokia.
const Path = "/api/jolokia"

// The Jolokia release whose responses this package reproduces. Clients select features by these numbers.
const (
	agentVersion    = "2.6.0"
	protocolVersion = "8.2"
)

// failure is an error as Jolokia reports it.
type failure struct {
	status      int
	class, text string
}

func (f *failure) Error() string { return f.text }

func noInstance(text string) error {
	return &failure{http.StatusNotFound, "javax.management.InstanceNotFoundException", text}
}

func noAttribute(text string) error {
	return &failure{http.StatusNotFound, "javax.management.AttributeNotFoundException", text}
}

// describe returns the status and the JSON fields for an error.
func describe(err error) (int, map[string]any) {
	f, ok := errors.AsType[*failure](err)
	if !ok {
		f = &failure{http.StatusServiceUnavailable, "java.io.IOException", err.Error()}
	}
	fields := map[string]any{".error": true, "error_type": f.class, "error": f.text}
	if f.status == http.StatusNotFound {
		fields["error_type_jmx"] = f.class
	}
	return f.status, fields
}

// Local reports whether the batch asks only about the [Node], so that a standby can respond without the primary.
func (b Batch) Local() bool {
	own := nodeAttributes("", Node{})
	needsCounts := func(name string) bool { return own.find(name) == nil }
	return !slices.ContainsFunc(b.requests, func(r request) bool {
		if _, isService := r.name.lookUp("service"); isService {
			return false
		}
		if r.kind != "read" {
			return r.kind == "search"
		}
		onBroker := r.name.matches(brokerName(r.name))
		return !onBroker || len(r.attributes) == 0 || slices.ContainsFunc(r.attributes, needsCounts)
	})
}

// ReadsOnlyRole reports whether the batch reads nothing but the broker's Slave attribute.
func (b Batch) ReadsOnlyRole() bool {
	return b.Local() && !slices.ContainsFunc(b.requests, func(r request) bool {
		return r.kind != "read" || !slices.Equal(r.attributes, []string{"Slave"})
	})
}

// Respond writes the responses. A request that fails has the error in its response, unless part of its value has
// already been written. Respond then returns the error, and the caller must abort the HTTP response.
func (b Batch) Respond(w io.Writer, node Node, source Source) error {
	e := &encoder{w: w}
	m := newMBeans(node, source)
	if b.bulk {
		e.buf.WriteByte('[')
	}
	for i := range b.requests {
		if i > 0 {
			e.buf.WriteByte(',')
		}
		if err := b.requests[i].respond(e, m); err != nil {
			return err
		}
	}
	if b.bulk {
		e.buf.WriteByte(']')
	}
	return e.flush()
}

func (r *request) respond(e *encoder, m *mbeans) error {
	if e.buf.Len() > bufferBytes/2 {
		if err := e.flush(); err != nil {
			return err
		}
	}
	start := e.buf.Len()
	flushes := e.flushes
	e.options = r.options
	e.objects = 0
	e.buf.WriteByte('{')
	if r.includeRequest {
		e.plain(`"request":`, r.echo())
		e.buf.WriteByte(',')
	}
	e.buf.WriteString(`"value":`)
	v, err := r.evaluate(m)
	if err == nil {
		err = e.value(v, r.path)
	}
	if err == nil {
		e.plain(`,"timestamp":`, time.Now().Unix())
		e.buf.WriteString(`,"status":200}`)
		return nil
	}
	if e.flushes != flushes {
		return err
	}
	status, fields := describe(err)
	fields["status"] = status
	if r.includeRequest {
		fields["request"] = r.echo()
	}
	e.buf.Truncate(start)
	e.plain("", fields)
	return nil
}

func (r *request) evaluate(m *mbeans) (any, error) {
	if err := m.source.Pace(1); err != nil {
		return nil, err
	}
	switch {
	case r.kind == "version":
		return map[string]any{
			"agent": agentVersion, "protocol": protocolVersion, "config": map[string]string{"agentContext": Path},
			"info": map[string]string{"product": "LeaseMQ", "version": m.node.Version},
		}, nil
	case r.kind == "search":
		return list(func(yield func(any) error) error {
			return m.each(r.name, namesOnly, func(b mbean) error { return yield(b.name.format(r.canonical)) })
		}), nil
	case r.kind != "read":
		return nil, &failure{
			http.StatusForbidden,
			"java.lang.SecurityException",
			r.kind + " is not supported: use read, search or version, or the REST API",
		}
	case r.name.isPattern():
		return r.readPattern(m), nil
	}
	return r.readOne(m)
}

func (r *request) readOne(m *mbeans) (any, error) {
	var found attributes
	err := m.each(r.name, withCounts, func(b mbean) error {
		found = b.attributes
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case found == nil:
		return nil, noInstance(r.name.format(false))
	case r.single:
		return found.read(r.attributes[0])
	}
	// An attribute that is not measured must not fail the whole list, and must not look like a measurement.
	for _, name := range r.attributes {
		if found.find(name) == nil {
			var v any
			if !unmeasured(name) {
				_, v = found.read(name)
			}
			found = append(found, attribute{name, v})
		}
	}
	return r.selected(found), nil
}

func (r *request) readPattern(m *mbeans) object {
	detail := withCounts
	if (Batch{requests: []request{*r}}).Local() {
		detail = noDestinations
	}
	return func(yield func(string, any) error) error {
		matched := false
		read := false
		err := m.each(r.name, detail, func(b mbean) error {
			matched = true
			if !slices.ContainsFunc(b.attributes, func(a attribute) bool { return r.wants(a.name) }) {
				return nil
			}
			read = true
			return yield(b.name.format(r.canonical), r.selected(b.attributes))
		})
		switch {
		case err != nil || read:
			return err
		case matched:
			return noAttribute("No attribute found for any MBean matching " + r.name.format(false) + " pattern")
		}
		return noInstance("No MBean with pattern " + r.name.format(false) + " found for READ request")
	}
}

// selected returns the attributes that the request asks for.
func (r *request) selected(all attributes) object {
	return func(yield func(string, any) error) error {
		for _, a := range all {
			if !r.wants(a.name) {
				continue
			}
			v, err := a.read()
			if err != nil {
				if !r.ignoreErrors {
					return err
				}
				_, v = describe(err)
			}
			if err := yield(a.name, v); err != nil {
				return err
			}
		}
		return nil
	}
}
