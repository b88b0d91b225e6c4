package jolokia

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

const (
	maxRequests   = 10_000 // in a bulk request
	maxAttributes = 200    // in a request
	maxPathBytes  = 2 * maxNameBytes
	valueDepth    = 4 // no value is nested more deeply
)

// Batch holds the Jolokia requests of one HTTP request.
type Batch struct {
	requests []request
	bulk     bool
}

type request struct {
	kind       string // Jolokia's "type"
	name       objectName
	attributes []string // empty for all attributes
	single     bool     // one attribute was given, and not as a list
	path       string   // selects a part of the value
	options
}

// options holds Jolokia's processing parameters.
type options struct {
	ignoreErrors, canonical, includeRequest, longAsString bool
	maxCollectionSize, maxObjects                         uint64 // 0 means unlimited
}

// set applies a parameter. As in Jolokia, an unknown one has no effect, since clients add them to defeat caches.
func (o *options) set(name, value string) (err error) {
	on := slices.Contains([]string{"true", "yes", "on", "1"}, strings.ToLower(value))
	switch name {
	case "ignoreErrors":
		o.ignoreErrors = on
	case "canonicalNaming":
		o.canonical = on
	case "includeRequest":
		o.includeRequest = on
	case "serializeLong":
		o.longAsString = value == "string"
	case "maxCollectionSize":
		o.maxCollectionSize, err = strconv.ParseUint(value, 10, 64)
	case "maxObjects":
		o.maxObjects, err = strconv.ParseUint(value, 10, 64)
	case "maxDepth":
		depth, err := strconv.Atoi(value)
		deepEnough := depth == 0 || depth >= valueDepth
		if err != nil || !deepEnough {
			return fmt.Errorf("maxDepth must be 0 or at least %d", valueDepth)
		}
	case "callback":
		return errors.New("callback is not supported, because JSONP would let any website read the response")
	}
	if err != nil {
		return fmt.Errorf("%s must be a whole number", name)
	}
	return nil
}

func parseOptions(query url.Values) (o options, err error) {
	o = options{canonical: true, includeRequest: true}
	for name := range query {
		setErr := o.set(name, query.Get(name))
		err = cmp.Or(err, setErr)
	}
	return o, err
}

// ParseGet parses a GET request. The path is the decoded part of the URL after [Path].
func ParseGet(path string, query url.Values) (Batch, error) {
	o, err := parseOptions(query)
	if err != nil {
		return Batch{}, err
	}
	kind, rest := cutPath(cmp.Or(strings.TrimLeft(path, "/"), strings.TrimLeft(query.Get("p"), "/"), "version"))
	name, rest := cutPath(rest)
	attribute, rest := cutPath(rest)
	r, err := rawRequest{Type: kind, MBean: name, Attribute: attribute, Path: rest}.parse(o)
	return Batch{requests: []request{r}}, err
}

// ParsePost parses the body of a POST request, which is one request or a list of them.
func ParsePost(body []byte, query url.Values) (Batch, error) {
	o, err := parseOptions(query)
	if err != nil {
		return Batch{}, err
	}
	if !json.Valid(body) {
		return Batch{}, errors.New("the body is not valid JSON")
	}
	b := Batch{bulk: bytes.TrimSpace(body)[0] == '['}
	d := json.NewDecoder(bytes.NewReader(body))
	d.UseNumber()
	if b.bulk {
		_, _ = d.Token() // the opening bracket
	}
	for d.More() {
		if len(b.requests) == maxRequests {
			return Batch{}, fmt.Errorf("a list can have at most %d requests", maxRequests)
		}
		var raw rawRequest
		if d.Decode(&raw) != nil {
			return Batch{}, errors.New(
				"a request must be an object in which type, mbean and path are strings, and config is an object")
		}
		r, err := raw.parse(o)
		if err != nil {
			return Batch{}, err
		}
		b.requests = append(b.requests, r)
	}
	return b, nil
}

// rawRequest is a request in the form of a POST body.
type rawRequest struct {
	Type, MBean, Path string
	Attribute         any
	Config            map[string]any
	Target            *struct{}
}

func (raw rawRequest) parse(o options) (r request, err error) {
	r = request{kind: strings.ToLower(raw.Type), options: o}
	for name, value := range raw.Config {
		setErr := r.set(name, fmt.Sprint(value))
		err = cmp.Or(err, setErr)
	}
	switch {
	case err != nil:
		return r, err
	case raw.Target != nil:
		return r, errors.New("target is not supported, because the broker is not a JMX proxy")
	case len(raw.Path) > maxPathBytes:
		return r, fmt.Errorf("the path exceeds %d bytes", maxPathBytes)
	}
	switch r.kind {
	case "read":
		r.path = raw.Path
		r.name, err = parseName(raw.MBean)
		attributesErr := r.setAttributes(raw.Attribute)
		err = cmp.Or(err, attributesErr)
	case "search":
		r.name, err = parseName(raw.MBean)
	case "version", "list", "exec", "write", "notification":
	default:
		err = fmt.Errorf("unknown request type %.40q: use read, search or version", raw.Type)
	}
	return r, err
}

func (r *request) setAttributes(given any) error {
	valid := true
	switch given := given.(type) {
	case nil:
	case string:
		if given != "" && given != "*" {
			r.attributes = strings.SplitN(given, ",", maxAttributes+1)
			r.single = len(r.attributes) == 1
		}
	case []any:
		for _, element := range given {
			name, ok := element.(string)
			r.attributes = append(r.attributes, name)
			valid = valid && ok
		}
	default:
		valid = false
	}
	if !valid || len(r.attributes) > maxAttributes {
		return fmt.Errorf("attribute must be a name or a list of up to %d names", maxAttributes)
	}
	return nil
}

// cutPath returns the first element of a path and the remaining path. An exclamation mark escapes the next character.
func cutPath(path string) (first, rest string) {
	var b strings.Builder
	for i := 0; i < len(path); i++ {
		switch {
		case path[i] == '/':
			return b.String(), path[i+1:]
		case path[i] == '!' && i+1 < len(path):
			i++
		}
		b.WriteByte(path[i])
	}
	return b.String(), ""
}

// echo returns the request as a response repeats it.
func (r *request) echo() map[string]any {
	out := map[string]any{"type": r.kind}
	if r.kind == "read" || r.kind == "search" {
		out["mbean"] = r.name.format(r.canonical || r.name.isPattern())
	}
	if r.single {
		out["attribute"] = r.attributes[0]
	} else if r.kind == "read" {
		out["attribute"] = append([]string{}, r.attributes...)
	}
	if r.path != "" {
		out["path"] = r.path
	}
	return out
}

func (r *request) wants(attribute string) bool {
	return len(r.attributes) == 0 || slices.Contains(r.attributes, attribute)
}
