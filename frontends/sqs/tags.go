package sqs

import (
	"maps"
	"slices"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
)

// Tag limits. Lengths are in characters.
const (
	maxTags     = 50
	maxTagKey   = 128
	maxTagValue = 256
)

// reservedTag is the prefix of the tag keys that AWS reserves for itself. It is matched without regard to case.
const reservedTag = "aws:"

func tagQueue(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	if req.params.tagCount == 0 {
		return missing("Tags")
	}
	return req.configure("TagQueue", q.Name, func(cfg *core.QueueConfig) error {
		return req.addTags(cfg, q.Name)
	})
}

func untagQueue(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	if len(req.params.tagKeys) == 0 {
		return missing("TagKeys")
	}
	for _, key := range req.params.tagKeys {
		if err := checkTagKey(key); err != nil {
			return err
		}
	}
	return req.configure("UntagQueue", q.Name, func(cfg *core.QueueConfig) error {
		for _, key := range req.params.tagKeys {
			delete(cfg.Tags, key.view())
		}
		return nil
	})
}

func listQueueTags(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	w := &req.response
	w.open("ListQueueTags")
	start := w.beginMap("Tags")
	for _, key := range slices.Sorted(maps.Keys(q.Config.Tags)) {
		w.tagMember(key, q.Config.Tags[key])
	}
	w.endMap(start)
	w.close("ListQueueTags", req.id())
	return nil
}

// addTags validates the request's tags and adds them to cfg, overwriting existing keys.
func (req *request) addTags(cfg *core.QueueConfig, name string) error {
	tooMany := req.params.tagCount > maxTags
	for _, t := range req.params.tags {
		if err := checkTag(t); err != nil {
			return err
		}
		if cfg.Tags == nil {
			cfg.Tags = make(map[string]string, len(req.params.tags))
		}
		cfg.Tags[string(t.name)] = string(t.value)
	}
	if tooMany || len(cfg.Tags) > maxTags {
		return fail(faultInvalidParameter, "Too many tags added for queue %s.", name)
	}
	return nil
}

func checkTag(t pair) error {
	if err := checkTagKey(t.name); err != nil {
		return err
	}
	switch {
	case utf8.RuneCount(t.value) > maxTagValue:
		return fail(faultInvalidParameter, "Tag values must be between 0 and 256 characters in length.")
	case !validTagText(t.value):
		return fail(faultInvalidParameter, "Tag values can only include letters, digits, white space, and the characters _ . : / = + - @.")
	}
	return nil
}

func checkTagKey(key text) error {
	switch n := utf8.RuneCount(key); {
	case n == 0 || n > maxTagKey:
		return fail(faultInvalidParameter, "Tag keys must be between 1 and 128 characters in length.")
	case !validTagText(key):
		return fail(faultInvalidParameter, "Tag keys can only include letters, digits, white space, and the characters _ . : / = + - @.")
	case hasPrefixFold(key, reservedTag):
		return fail(faultInvalidParameter, "Caller is an end user and not allowed to mutate system tags")
	}
	return nil
}

// validTagText reports whether t contains only characters that AWS allows in tags.
func validTagText(t text) bool {
	if !validText(t) {
		return false
	}
	for _, r := range t.view() {
		switch {
		case unicode.IsLetter(r), unicode.IsMark(r), unicode.IsNumber(r), unicode.IsSpace(r):
		case r == '_', r == '.', r == ':', r == '/', r == '=', r == '+', r == '-', r == '@':
		default:
			return false
		}
	}
	return true
}
