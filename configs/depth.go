package configs

import (
	"fmt"

	"github.com/goccy/go-yaml/token"
)

// The parser stores the whole path of each value, so its time and memory grow with the depth and with the length of the keys.
const (
	maxNesting   = 100  // real settings need about six levels, each of which counts twice inside brackets
	maxPathBytes = 4096 // of a key and all the keys above it
)

// maxDocuments limits the markers "---" and "...", for which the parser takes quadratic time. Only one document may have
// contents.
const maxDocuments = 100

// yamlLevel is a bracket, a key or the dash of a list whose contents have not ended.
type yamlLevel struct {
	kind      token.Type
	column    int
	pathBytes int
}

func (l yamlLevel) isBracket() bool {
	return l.kind == token.SequenceStartType || l.kind == token.MappingStartType
}

// endsAt reports whether a key or dash ends the contents of l. A list may start in the column of its key.
func (l yamlLevel) endsAt(next yamlLevel) bool {
	isListOfKey := l.kind == token.MappingValueType && next.kind == token.SequenceEntryType
	if l.isBracket() || next.isBracket() {
		return false
	}
	return next.column < l.column || (next.column == l.column && !isListOfKey)
}

// checkNesting rejects YAML that exceeds these limits. An error starts with the line number.
func checkNesting(tokens token.Tokens) error {
	var open []yamlLevel
	documents := 0
	for _, t := range tokens {
		next := yamlLevel{kind: t.Type, column: t.Position.Column}
		switch t.Type {
		case token.DocumentHeaderType, token.DocumentEndType:
			documents++
			if documents > maxDocuments {
				return fmt.Errorf("%d: too many documents; a configuration is a single YAML document", t.Position.Line)
			}
			continue
		case token.CollectEntryType:
			open = closeEntry(open)
			continue
		case token.SequenceEndType, token.MappingEndType:
			open = closeEntry(open)
			open = open[:max(len(open)-1, 0)]
			continue
		case token.MappingValueType:
			if key := t.Prev; key != nil {
				next.column = min(next.column, key.Position.Column)
				next.pathBytes = len(key.Value)
			}
		case token.SequenceStartType, token.MappingStartType, token.SequenceEntryType, token.MappingKeyType:
		default:
			continue
		}

		for len(open) > 0 && open[len(open)-1].endsAt(next) {
			open = open[:len(open)-1]
		}
		if len(open) > 0 {
			next.pathBytes += open[len(open)-1].pathBytes
		}
		open = append(open, next)
		if len(open) > maxNesting {
			return fmt.Errorf("%d: nested too deep", t.Position.Line)
		}
		if next.pathBytes > maxPathBytes {
			return fmt.Errorf("%d: the key and those above it are longer than %d bytes", t.Position.Line, maxPathBytes)
		}
	}
	return nil
}

// closeEntry removes the levels inside the innermost bracket.
func closeEntry(open []yamlLevel) []yamlLevel {
	for len(open) > 0 && !open[len(open)-1].isBracket() {
		open = open[:len(open)-1]
	}
	return open
}
