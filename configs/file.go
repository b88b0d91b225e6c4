package configs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"

	"github.com/leasemq/broker/internal/textfile"
)

// maxFileBytes is the size limit of a configuration file.
const maxFileBytes = 1 << 20

// maxQuotedBytes is the longest line that an error quotes. A file on one line would otherwise be repeated for each mistake.
const maxQuotedBytes = 1000

// maxAdvisedErrors is the number of errors after which an unknown key gets no suggestion, because each takes a millisecond.
const maxAdvisedErrors = 100

// elasticMQSyntax matches a line that is common in an ElasticMQ file and cannot be part of a YAML configuration.
var elasticMQSyntax = regexp.MustCompile(`(?m)^(include classpath\(|(queues|rest-sqs|node-address)\s*[{=.])`)

// configDirPrefix starts a path that is relative to the configuration file. Other relative paths start from the working
// directory, so that the output of [Write] means the same wherever it is saved.
const configDirPrefix = "$CONFIG_DIR/"

// file loads the YAML file at path.
func (b *builder) file(path string) {
	info, err := os.Stat(path)
	var data []byte
	if err == nil {
		data, err = textfile.Read(path, maxFileBytes)
	}
	if err != nil {
		b.fail("configuration: %w", err)
		return
	}
	b.out.EmptyFile = len(data) == 0
	d := decoder{builder: b, source: path, isFile: true, mode: permissions(info)}
	before := len(b.errs)
	if n := d.parse(string(data)); n != nil {
		d.mapping(b.fields, "", "", n, d.setting)
	}
	if len(b.errs) > before && elasticMQSyntax.Match(data) {
		b.errs = b.errs[:before]
		b.fail("%s looks like an ElasticMQ configuration, not YAML; use --import instead of --config", path)
	}
}

// decoder decodes one YAML document into a Config. It walks the syntax tree instead of unmarshaling, so that it can
// record each value's line number and report all invalid keys rather than only the first.
type decoder struct {
	*builder
	source string // file path, or the environment variable or flag that supplied the YAML
	isFile bool
	mode   fs.FileMode
	lines  []string
	redact bool // if true, errors must not quote the current value, which may contain a secret

	keepConfigDir bool // leave configDirPrefix in the values
}

// parse returns the only document in the YAML text, or nil if there is none.
func (d *decoder) parse(text string) (body ast.Node) {
	text = string(textfile.NormalizeLines([]byte(text))) // the lexer counts CRLF as two line ends in some places
	tokens, err := tokenize(text)
	if err == nil {
		err = checkNesting(tokens)
	}
	if err != nil {
		d.fail("%s:%w", d.source, err)
		return nil
	}
	d.lines = strings.Split(text, "\n")
	tree, err := parser.Parse(tokens, 0)
	if err != nil {
		problem := "invalid YAML"
		if !d.redact {
			isLong := func(line string) bool { return len(line) > maxQuotedBytes }
			quotable := !slices.ContainsFunc(d.lines, isLong) && !mayHoldSecret(text, d.fields)
			problem = strings.TrimSpace(yaml.FormatError(err, false, quotable))
		}
		d.fail("%s: %s", d.source, problem)
		return nil
	}
	for _, doc := range tree.Docs {
		switch {
		case doc.Body == nil || doc.Body.Type() == ast.NullType || doc.Body.Type() == ast.CommentType:
		case body != nil:
			d.failAt(doc.Body, "unexpected second document; a configuration is a single YAML document")
		default:
			body = doc.Body
		}
	}
	return body
}

// failAt records an error at the line and column of the YAML node n. The error quotes that line, unless the line may
// contain a secret.
func (d decoder) failAt(n ast.Node, format string, args ...any) {
	pos := n.GetToken().Position
	msg := fmt.Sprintf(format, args...)
	quotable := pos.Line >= 1 && pos.Line <= len(d.lines) && len(d.lines[pos.Line-1]) <= maxQuotedBytes
	if quotable && !d.redact && !mayHoldSecret(d.lines[pos.Line-1], d.fields) {
		msg += fmt.Sprintf("\n    %s\n    %*s", d.lines[pos.Line-1], pos.Column, "^")
	}
	d.fail("%s:%d:%d: %s", d.source, pos.Line, pos.Column, msg)
}

// recordOrigin records where a key was set. For a file, the origin includes the line of the YAML node n.
func (d decoder) recordOrigin(key string, n ast.Node) {
	d.out.SetOrigin(key, d.source)
	if d.isFile {
		d.out.SetOrigin(key, fmt.Sprintf("file %s:%d", d.source, n.GetToken().Position.Line))
	}
}

// setting decodes the YAML node n and stores the result in the configuration, as the value of the setting f. The
// setting must be one that [Config.Fields] returns, not a field nested inside another setting.
func (d decoder) setting(f Field, n ast.Node) {
	d.redact = f.secret
	d.value(f, f.Key, f.in(&d.out.Config), n)
	if d.mode&0o077 != 0 && f.secret && f.holdsSecret(&d.out.Config) {
		d.fail("%s contains secrets and is readable by other users (mode %04o): "+
			"chmod 600 it, or move the secrets to files of their own", d.source, d.mode)
	}
}

// mapping calls decode for each field that the YAML mapping n sets.
//
// The key path of n is passed in two parts, either of which may be empty. For queues.a.dead_letter, they are:
//   - parent, "queues.a.": the path to the struct that declares the fields
//   - prefix, "dead_letter.": the rest of the path, from that struct to n
func (d decoder) mapping(fields []Field, parent, prefix string, n ast.Node, decode func(Field, ast.Node)) {
	if d.refuseReference(strings.TrimSuffix(parent+prefix, "."), n) {
		return
	}
	m, ok := n.(ast.MapNode)
	if !ok {
		if parent+prefix == "" {
			d.failAt(n, "expected keys with values")
		} else {
			d.failAt(n, "%s is a section: expected keys below it", strings.TrimSuffix(parent+prefix, "."))
		}
		return
	}
	for it := m.MapRange(); it.Next(); {
		key := prefix + it.Key().GetToken().Value
		f, isKey := findField(fields, key)
		switch {
		case d.refuseReference(strings.TrimSuffix(parent+prefix, "."), it.Key()):
		case !isKey && !hasSection(fields, key):
			d.unknownKey(fields, parent, key, it.Key())
		case it.Value().Type() == ast.NullType: // an empty key or section keeps its defaults
		case isKey:
			decode(f, it.Value())
		default:
			d.mapping(fields, parent, key+".", it.Value(), decode)
		}
	}
}

// refuseReference reports whether n is an anchor, an alias, a merge key or a tag, and if so, records an error.
func (d decoder) refuseReference(key string, n ast.Node) bool {
	switch n.Type() {
	case ast.AnchorType, ast.AliasType, ast.MergeKeyType, ast.TagType:
		advice := "quote a value that starts with &, * or !"
		if strings.HasPrefix(key, "queues") {
			advice = "use policies to share settings among queues"
		}
		d.failAt(n, "%s: YAML anchors, aliases and tags are not supported; %s", cmp.Or(key, "configuration"), advice)
		return true
	}
	return false
}

func (d decoder) unknownKey(fields []Field, parent, key string, n ast.Node) {
	if len(d.errs) >= maxAdvisedErrors {
		d.redact = true
		d.failAt(n, "unknown key")
		return
	}
	names := fieldKeys(fields)
	if d.redact {
		d.failAt(n, "%s: unknown key, expected one of %s%s",
			strings.TrimSuffix(parent, "."), strings.Join(names, ", "), didYouMean(key, names))
		return
	}
	for _, f := range fields {
		section := strings.TrimSuffix(f.Key, f.name())
		if section != "" {
			names = append(names, strings.TrimSuffix(section, "."))
		}
		// If the unknown key is in a section that has a secret setting, the key may be a misspelling of that setting.
		// Its value could then be a secret, so do not quote the value in the error.
		if f.secret && f.isScalar() && strings.HasPrefix(key, section) {
			d.redact = true
		}
	}
	d.failAt(n, "unknown key %s%s%s", parent, key, didYouMean(key, names))
}

// value decodes the YAML node n into v, replacing v's previous contents.
func (d decoder) value(f Field, key string, v reflect.Value, n ast.Node) {
	d.recordOrigin(key, n)
	list, isList := n.(*ast.SequenceNode)
	switch {
	case n.Type() == ast.NullType, d.refuseReference(key, n):
	case f.Kind == kindObject:
		v = allocate(v)
		d.mapping(f.fields, key+".", "", n, func(f Field, n ast.Node) {
			d.value(f, key+"."+f.Key, v.FieldByIndex(f.index), n)
		})
	case f.Kind == kindMap || f.Kind == kindQueues:
		d.entries(f, key, v, n)
	// Decode a list one item at a time. A []string is the exception and goes to the default case below. That case
	// parses the whole list as comma-separated text, so it splits an item such as "a,b" in two.
	case f.Kind == kindList && isList && f.typ != reflect.TypeFor[[]string]():
		v = allocate(v)
		for i, item := range list.Values {
			d.value(*f.elem, itemKey(key, i), appendZero(v), item)
		}
	case !f.isFlat():
		d.failAt(n, "%s: expected a list", key)
	case f.Kind == kindShards && n.Type() == ast.IntegerType: // could be meant as a count
		d.failAt(n, "%s: expected all or a list of shard numbers, such as [%s]", key, n.GetToken().Value)
	case isList && f.Kind != kindList && f.Kind != kindShards:
		d.failAt(n, "%s: expected one value, not a list", key)
	default:
		if err := d.parseText(f, v, n); err != nil {
			d.failAt(n, "%s: %s", key, err)
		}
	}
}

// parseText parses the text of node n into v. In a file, a leading configDirPrefix stands for the file's directory.
func (d decoder) parseText(f Field, v reflect.Value, n ast.Node) error {
	text, err := nodeText(n)
	rest, inConfigDir := strings.CutPrefix(text, configDirPrefix)
	if inConfigDir && d.keepConfigDir && f.typ.Kind() == reflect.String {
		allocate(v).SetString(text)
		return nil
	}
	if inConfigDir && d.isFile {
		text, err = filepath.Abs(filepath.Join(filepath.Dir(d.source), rest))
	}
	if err != nil {
		return err
	}

	err = f.parse(v, text)
	if err != nil && d.redact && !f.IsPath() {
		return errors.New("invalid value")
	}
	return err
}

// entries decodes a YAML mapping whose keys the user chooses, such as queue names or tag names.
//
// The setting may already have a value, for example when --set overrides the configuration file. In that case:
//   - A map, such as tags, is replaced entirely.
//   - Queues are merged. A new queue replaces only the queue with the same name.
func (d decoder) entries(f Field, key string, v reflect.Value, n ast.Node) {
	m, ok := n.(ast.MapNode)
	if !ok {
		d.failAt(n, "%s: expected a mapping of names to values", key)
		return
	}
	if f.Kind == kindMap {
		v = allocate(v)
		v.Set(reflect.MakeMap(f.typ))
	}
	for it := m.MapRange(); it.Next(); {
		if d.refuseReference(key, it.Key()) {
			continue
		}
		name := it.Key().GetToken().Value
		item := reflect.New(f.typ.Elem()).Elem()
		d.value(*f.elem, key+"."+name, item, it.Value())
		d.recordOrigin(key+"."+name, it.Key())
		if f.Kind == kindMap {
			v.SetMapIndex(reflect.ValueOf(name).Convert(f.typ.Key()), item)
			continue
		}
		q := item.Interface().(Queue)
		q.Name = name
		d.out.PutQueue(q)
	}
}

// nodeText converts a YAML scalar or list to the syntax of environment variables. For example, [a, b] becomes "a,b".
func nodeText(n ast.Node) (string, error) {
	switch n := n.(type) {
	case *ast.SequenceNode:
		var parts []string
		for _, v := range n.Values {
			s, err := nodeText(v)
			if err != nil {
				return "", err
			}
			parts = append(parts, s)
		}
		return strings.Join(parts, ","), nil
	case *ast.LiteralNode:
		return n.Value.Value, nil
	case *ast.StringNode:
		return n.Value, nil
	case *ast.BoolNode, *ast.IntegerNode, *ast.FloatNode:
		// Use the source text, so that an unquoted account ID such as 000000000000 keeps its leading zeros.
		return n.GetToken().Value, nil
	case *ast.MappingNode, *ast.MappingValueNode:
		return "", fmt.Errorf("expected a value, not a mapping")
	}
	return "", fmt.Errorf("expected a plain value; anchors, aliases and tags are not supported")
}
