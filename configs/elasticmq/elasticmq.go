// Package elasticmq imports settings and queues from an ElasticMQ configuration file.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package elasticmq

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/configs/elasticmq/internal/hocon"
	"github.com/leasemq/broker/internal/textfile"
)

// ElasticMQ's defaults.
const (
	defaultRegion = "elasticmq"
	defaultPort   = "9324"
	statsPort     = "9325"
)

const fifoSuffix = ".fifo"

// Limits that ElasticMQ does not have. The importer lowers larger values, with a warning.
const (
	maxReceives   = 1000
	maxVisibility = 12 * time.Hour
)

// Importer returns a function for [configs.Sources.Import] that reads the ElasticMQ file at path. If path is empty, it
// returns nil.
//
// The environ argument lists environment variables, in the format of os.Environ. They supply the value of any ${NAME}
// that the file uses but does not define. ElasticMQ settings that LeaseMQ does not support produce warnings.
func Importer(path string, environ []string) func(*configs.Loaded) error {
	if path == "" {
		return nil
	}
	return func(out *configs.Loaded) error {
		m := importer{out: out, path: path, sources: map[string]*hocon.Value{}}
		return m.run(environ)
	}
}

func (m *importer) run(environ []string) error {
	if m.out.Config.Section("sqs") == nil {
		return errors.New("import: an ElasticMQ configuration requires the sqs plugin")
	}
	data, err := textfile.Read(m.path, hocon.MaxTextBytes)
	if err != nil {
		return fmt.Errorf("import: %w", err)
	}
	root, err := hocon.Parse(data, hocon.Options{Name: m.path, Include: m.include, Env: lookup(environ)})
	if err != nil {
		return fmt.Errorf("import: %w", err)
	}
	for key, value := range map[string]string{
		"frontends":       "sqs", // ElasticMQ serves only SQS, so do not open ports for other protocols
		"sqs.region":      defaultRegion,
		"sqs.auto_create": "never",
		"sqs.validation":  "elasticmq",
	} {
		m.errs = append(m.errs, m.out.Set(key, value, "import "+m.path))
	}
	for _, key := range root.Keys() {
		m.section(key, root.Get(key))
	}
	m.nodeAddress(root)
	port := root.Get("rest-sqs").Get("bind-port")
	if port.Text() == statsPort && root.Get("rest-stats").Get("bind-port") == nil {
		m.warn(port, "rest-sqs.bind-port: %s is the admin listener's default port; "+
			"that listener moves to a free port", statsPort)
		m.put("admin.listen", ":0", port)
	}
	m.finishQueues()
	return errors.Join(m.errs...)
}

func (m *importer) fail(format string, args ...any) {
	m.errs = append(m.errs, fmt.Errorf(format, args...))
}

// lookup returns the function that resolves a ${NAME} which the file does not define. The name is one of ElasticMQ's
// settings, which then has its default value, or an environment variable.
func lookup(environ []string) func(string) (string, bool) {
	defaults := map[string]string{
		"node-address.protocol":     "http",
		"node-address.host":         "localhost",
		"node-address.port":         defaultPort,
		"node-address.context-path": "",
		"rest-sqs.bind-hostname":    "0.0.0.0", "rest-sqs.bind-port": defaultPort,
		"aws.region": defaultRegion, "aws.accountId": "000000000000",
	}
	return func(name string) (string, bool) {
		if value, ok := defaults[name]; ok {
			return value, true
		}
		for _, kv := range slices.Backward(environ) {
			if value, ok := strings.CutPrefix(kv, name+"="); ok {
				return value, true
			}
		}
		return "", false
	}
}

// importer holds the state of one import.
type importer struct {
	out      *configs.Loaded
	errs     []error
	path     string
	queues   []configs.Queue
	sources  map[string]*hocon.Value // each queue's definition in the ElasticMQ file, by queue name
	template *hocon.Value
}

func (m *importer) warn(v *hocon.Value, format string, args ...any) {
	m.out.Warnings = append(m.out.Warnings, fmt.Sprintf("%s: %s", v.Pos(), fmt.Sprintf(format, args...)))
}

// put sets a broker configuration key to the given text. It records the file and line of v, the original ElasticMQ
// value, as the origin of the setting.
func (m *importer) put(key, text string, v *hocon.Value) {
	m.errs = append(m.errs, m.out.Set(key, text, origin(v)))
}

// origin describes where an imported value came from, such as "import elasticmq.conf:7".
func origin(v *hocon.Value) string {
	return fmt.Sprintf("import %s:%d", v.Pos().File, v.Pos().Line)
}

// include reads the file that an include statement names. A relative path starts from the directory of the file that
// contains the statement.
//
// Includes from the Java classpath are skipped. They usually load ElasticMQ's defaults, which the importer has already
// applied.
func (m *importer) include(inc hocon.Include) ([]byte, string, error) {
	switch inc.Kind {
	case "classpath":
		if inc.Path != "application.conf" && inc.Path != "reference.conf" {
			m.out.Warnings = append(m.out.Warnings,
				fmt.Sprintf("%s: include classpath(%q): classpath includes are not supported; ignored",
					inc.Pos, inc.Path))
		}
		return nil, "", nil
	case "url":
		return nil, "", errors.New("URLs are not fetched; download the file and include it by path")
	}
	path := inc.Path
	if !filepath.IsAbs(path) {
		path = filepath.Join(filepath.Dir(inc.Pos.File), path)
	}
	data, err := textfile.Read(path, hocon.MaxTextBytes)
	if errors.Is(err, os.ErrNotExist) && !inc.Required {
		m.out.Warnings = append(m.out.Warnings, fmt.Sprintf("%s: include: file %s does not exist", inc.Pos, path))
		return nil, "", nil
	}
	return data, path, err
}

// section imports one top-level key.
func (m *importer) section(key string, v *hocon.Value) {
	switch key {
	case "node-address", "generate-node-address": // handled by nodeAddress
	case "queues":
		m.readQueues(v)
	case "rest-sqs":
		m.restSQS(v)
	case "rest-stats":
		m.restStats(v)
	case "aws":
		m.each(v, key, func(name string, v *hocon.Value) bool {
			switch name {
			case "region":
				m.put("sqs.region", m.text(v), v)
			case "accountId":
				// Without an account, ElasticMQ's URLs end in /queue/NAME.
				m.put("sqs.account", cmp.Or(m.text(v), "queue"), v)
			default:
				return false
			}
			return true
		})
	case "auto-create-queues":
		m.autoCreate(v)
	case "queues-storage":
		m.storage(v, key, "path",
			"the file%s is not read, but can be imported separately; all queues are stored in storage.dir")
	case "messages-storage":
		m.storage(v, key, "uri", "the database%s is not read; messages are kept in storage.dir")
	default:
		m.ignore(v, "", key)
	}
}

// storage handles v, an ElasticMQ section that configures persistence. The importer does not convert such sections, so
// storage only records a warning if the section is enabled. The warning argument is a format string with one
// placeholder, for the location of ElasticMQ's data. That location is read from the section's setting named
// locationKey.
func (m *importer) storage(v *hocon.Value, key, locationKey, warning string) {
	m.each(v, key, func(name string, _ *hocon.Value) bool {
		return slices.Contains(
			[]string{"enabled", locationKey, "driver-class", "username", "password", "prune-data-on-init"}, name,
		)
	})
	if !m.enabled(v) {
		return
	}
	location := m.text(v.Get(locationKey))
	if location != "" {
		location = " " + strconv.Quote(location)
	}
	m.warn(v, "%s: %s", key, fmt.Sprintf(warning, location))
}

// text returns the string v, or "" if v is missing or null. It records an error for a list or an object.
func (m *importer) text(v *hocon.Value) string {
	if v.Kind() != hocon.Text && v.Kind() != hocon.Null {
		m.fail("import: %s: %s is not a string", v.Pos(), v.Kind())
	}
	return v.Text()
}

// each calls read for every key of the object v. If read returns false, the key is unsupported and produces a warning.
// A key whose value is null counts as absent.
func (m *importer) each(v *hocon.Value, parent string, read func(name string, v *hocon.Value) bool) {
	if v.Kind() != hocon.Object {
		m.fail("import: %s: %s: expected keys with values", v.Pos(), parent)
		return
	}
	for _, name := range v.Keys() {
		if child := v.Get(name); child.Kind() != hocon.Null && !read(name, child) {
			m.ignore(child, parent+".", name)
		}
	}
}

// ignore warns about the unsupported key prefix+name. If the key resembles one that users often misspell, the warning
// suggests that one.
func (m *importer) ignore(v *hocon.Value, prefix, name string) {
	near := configs.Nearest(name, []string{
		"queues", "node-address", "rest-sqs", "rest-stats", "auto-create-queues",
		"bind-port", "bind-hostname", "sqs-limits",
		"defaultVisibilityTimeout", "receiveMessageWait", "contentBasedDeduplication",
		"deadLettersQueue", "maxReceiveCount",
	})
	if near == "" || near == name {
		m.warn(v, "%s%s: no equivalent setting; ignored", prefix, name)
		return
	}
	m.warn(v, "%s%s: unknown setting; ignored, as in ElasticMQ; did you mean %s?", prefix, name, near)
}

// check records err, if any, and reports whether it was nil.
func (m *importer) check(key string, err error) bool {
	if err != nil {
		m.fail("import: %w (%s)", err, key)
	}
	return err == nil
}

// enabled reports whether the ElasticMQ section v sets "enabled" to true. A missing key counts as false.
func (m *importer) enabled(v *hocon.Value) bool {
	on := v.Get("enabled")
	if on == nil {
		return false
	}
	b, err := on.Bool()
	return m.check("enabled", err) && b
}

// nodeAddress imports ElasticMQ's node-address setting, which is the fixed base of all queue URLs.
//
// If the file has no node-address, the importer does not set a fixed base. The broker then builds each queue URL from
// the host in the client's request, which is a host that the client is likely to reach.
func (m *importer) nodeAddress(root *hocon.Value) {
	if v := root.Get("generate-node-address"); v != nil {
		if generate, err := v.Bool(); !m.check("generate-node-address", err) || generate {
			return
		}
	}
	v := root.Get("node-address")
	if v == nil {
		return
	}
	protocol := "http"
	host := "localhost"
	port := defaultPort
	context := ""
	m.each(v, "node-address", func(name string, v *hocon.Value) bool {
		switch name {
		case "protocol":
			protocol = m.text(v)
		case "host":
			host = m.text(v)
		case "port":
			port = m.text(v)
		case "context-path":
			context = strings.Trim(m.text(v), "/")
		default:
			return false
		}
		return true
	})
	if host == "*" {
		if protocol != "http" {
			m.warn(v, "node-address.protocol: ignored when the host is *; set sqs.url_base")
		}
		if context != "" {
			m.warn(v, "node-address.context-path: ignored when the host is *; set sqs.url_base")
		}
		return
	}
	url := protocol + "://" + net.JoinHostPort(host, port)
	if context != "" {
		url += "/" + context
	}
	m.put("sqs.url_base", url, v)
}

func (m *importer) restSQS(v *hocon.Value) {
	m.each(v, "rest-sqs", func(name string, v *hocon.Value) bool {
		switch name {
		case "enabled":
			if on, err := v.Bool(); m.check("rest-sqs.enabled", err) && !on {
				m.warn(v, "rest-sqs.enabled: ignored; the SQS listener is always started")
			}
		case "bind-port", "bind-hostname": // handled by m.bind below
		case "sqs-limits":
			switch strings.ToLower(v.Text()) {
			case "strict":
			case "relaxed":
				m.warn(v, "rest-sqs.sqs-limits: the SQS limits on message and batch sizes still apply")
			default:
				m.fail("import: %s: rest-sqs.sqs-limits: %q is not strict or relaxed", v.Pos(), v.Text())
			}
		default:
			return false
		}
		return true
	})
	if addr := m.bind(v, "rest-sqs", defaultPort); addr != "" {
		m.put("sqs.listen", addr, v)
	}
}

// bind builds a listener address from the "bind-hostname" and "bind-port" keys of the ElasticMQ section v. If only the
// host name is set, the port argument supplies the port. If neither key is set, bind returns "".
func (m *importer) bind(v *hocon.Value, parent, port string) string {
	host := m.text(v.Get("bind-hostname"))
	if p := v.Get("bind-port"); p != nil {
		n, err := p.Int()
		if !m.check(parent+".bind-port", err) {
			return ""
		}
		port = strconv.FormatInt(n, 10)
	} else if host == "" {
		return ""
	}
	return net.JoinHostPort(host, port)
}

func (m *importer) restStats(v *hocon.Value) {
	m.each(v, "rest-stats", func(name string, v *hocon.Value) bool {
		switch name {
		case "enabled":
			if on, err := v.Bool(); m.check("rest-stats.enabled", err) && !on {
				m.warn(v, "rest-stats.enabled: ignored; the admin listener is always started")
			}
		case "bind-port", "bind-hostname": // handled by m.bind below
		default:
			return false
		}
		return true
	})
	if addr := m.bind(v, "rest-stats", statsPort); addr != "" {
		m.warn(v, "rest-stats: the admin listener uses this address, but its API differs from ElasticMQ's")
		m.put("admin.listen", addr, v)
	}
}

func (m *importer) autoCreate(v *hocon.Value) {
	enabled := m.enabled(v)
	// Without content deduplication, ElasticMQ refuses a FIFO message that has no deduplication ID.
	q := configs.Queue{ContentDedup: new(false)}
	m.each(v, "auto-create-queues", func(name string, v *hocon.Value) bool {
		switch {
		case name == "template" && enabled:
			m.queue(&q, "auto-create-queues.template", v)
			if q.FIFO != nil && *q.FIFO {
				m.warn(v, "auto-create-queues.template.fifo: ignored; a queue is FIFO only if its name ends in %s",
					fifoSuffix)
			}
			q.FIFO = nil
			m.template = v
		case name != "template" && name != "enabled":
			return false
		}
		return true
	})
	if enabled {
		m.put("sqs.auto_create", "always", v)
		m.out.Config.Policies = []configs.Policy{{Match: ">", ApplyTo: []string{"auto-created"}, Queue: q}}
		m.out.SetOrigin("policies", "import "+m.path)
	}
}

func (m *importer) readQueues(v *hocon.Value) {
	m.each(v, "queues", func(name string, v *hocon.Value) bool {
		if v.Kind() == hocon.Object && v.Get("fifo") != nil && v.Get("fifo").Kind() == hocon.Object {
			m.fail("import: %s: queues.%s: an unquoted dot separates keys; write the name in quotes, as %q",
				v.Get("fifo").Pos(), name+fifoSuffix, name+fifoSuffix)
			return true
		}
		q := configs.Queue{Name: name}
		m.queue(&q, "queues."+name, v)
		if q.FIFO != nil && *q.FIFO && !q.IsFIFO() {
			q.Name += fifoSuffix // ElasticMQ also appends the missing suffix
		}
		if first := m.sources[q.Name]; first != nil {
			m.warn(v, "queues.%s: replaces the declaration of %s at %s", name, q.Name, first.Pos())
		}
		m.sources[q.Name] = v
		m.queues = append(m.queues, q)
		return true
	})
}

// queue reads the attributes of a queue.
func (m *importer) queue(q *configs.Queue, parent string, v *hocon.Value) {
	m.each(v, parent, func(name string, v *hocon.Value) bool {
		key := parent + "." + name
		switch name {
		case "defaultVisibilityTimeout":
			q.VisibilityTimeout = m.seconds(key, v)
			if q.VisibilityTimeout != nil && *q.VisibilityTimeout > maxVisibility {
				m.warn(v, "%s: changed to the maximum of %s", key, configs.DurationText(maxVisibility))
				*q.VisibilityTimeout = maxVisibility
			}
		case "delay":
			q.Delay = m.seconds(key, v)
		case "receiveMessageWait":
			q.ReceiveWait = m.seconds(key, v)
		case "fifo":
			if b, err := v.Bool(); m.check(key, err) && b {
				q.FIFO = &b
			}
		case "contentBasedDeduplication":
			if b, err := v.Bool(); m.check(key, err) {
				q.ContentDedup = &b
			}
		case "deadLettersQueue":
			m.deadLetters(q, key, v)
		case "copyTo":
			if m.text(v) != "" {
				q.CopyTo = []string{v.Text()}
			}
		case "moveTo":
			q.ForwardTo = m.text(v)
		case "tags":
			m.each(v, key, func(name string, v *hocon.Value) bool {
				if v.Kind() != hocon.Text {
					m.fail("import: %s: %s.%s: %s is not a string", v.Pos(), key, name, v.Kind())
					return true
				}
				if q.Tags == nil {
					q.Tags = map[string]string{}
				}
				q.Tags[name] = v.Text()
				return true
			})
		case "created", "lastModified":
			m.warn(v, "%s: ignored; the broker records its own creation and modification times", key)
		default:
			return false
		}
		return true
	})
}

// seconds parses a duration and truncates it to whole seconds, as ElasticMQ does. A number without a unit is in
// milliseconds, so "10" is truncated to zero.
func (m *importer) seconds(key string, v *hocon.Value) *time.Duration {
	d, err := v.Duration()
	if !m.check(key, err) {
		return nil
	}
	cut := d.Truncate(time.Second)
	if cut != d {
		m.warn(v, "%s: %v is truncated to %v, as in ElasticMQ", key, d, cut)
	}
	return &cut
}

func (m *importer) deadLetters(q *configs.Queue, parent string, v *hocon.Value) {
	m.each(v, parent, func(name string, v *hocon.Value) bool {
		switch name {
		case "name":
			q.DeadLetter.Queue = m.text(v)
		case "maxReceiveCount":
			if n, err := v.Int(); m.check(parent+"."+name, err) {
				limit := int(min(max(n, 1), maxReceives))
				if int64(limit) != n {
					m.warn(v, "%s.%s: changed to %d; the range is 1 to %d", parent, name, limit, maxReceives)
				}
				q.DeadLetter.MaxReceives = &limit
			}
		default:
			return false
		}
		return true
	})
	if q.DeadLetter.Queue == "" || q.DeadLetter.MaxReceives == nil {
		m.fail("import: %s: %s: name and maxReceiveCount are needed", v.Pos(), parent)
	}
}

// finishQueues adds the parsed queues to the configuration. Call it after all queues have been parsed.
//
// If a queue's dead-letter queue setting is invalid, finishQueues records a warning instead of an error, because
// ElasticMQ itself accepts such a setting.
func (m *importer) finishQueues() {
	declared := map[string]bool{}
	for _, q := range m.queues {
		declared[q.Name] = true
	}
	for _, q := range m.queues {
		source := m.sources[q.Name]
		if q.IsFIFO() && q.FIFO == nil {
			m.warn(source, "queues.%s: a queue whose name ends in %s is always FIFO in LeaseMQ", q.Name, fifoSuffix)
		}
		if !q.IsFIFO() && q.ContentDedup != nil {
			if *q.ContentDedup {
				m.warn(source, "queues.%s.contentBasedDeduplication: only FIFO queues deduplicate; ignored", q.Name)
			}
			q.ContentDedup = nil
		}
		m.finishDeadLetters(&q, declared, "queues."+q.Name, source)
		m.finishForwarding(&q, declared, "queues."+q.Name, source)
		m.out.PutQueue(q)
		m.out.SetOrigin("queues", "import "+m.path)
		m.out.SetOrigin("queues."+q.Name, origin(source))
	}
	for i := range m.out.Config.Policies {
		q := &m.out.Config.Policies[i].Queue
		m.finishDeadLetters(q, declared, "auto-create-queues.template", m.template)
		m.finishForwarding(q, declared, "auto-create-queues.template", m.template)
	}
}

// finishForwarding drops a queue's copyTo or moveTo setting if the target queue is invalid. An invalid target produces
// only a warning, because ElasticMQ itself accepts it.
func (m *importer) finishForwarding(q *configs.Queue, declared map[string]bool, key string, source *hocon.Value) {
	usable := func(name, to string) string {
		if !declared[to] && declared[to+fifoSuffix] {
			to += fifoSuffix
		}
		switch {
		case to == "":
		case to == q.Name:
			m.warn(source, "%s.%s: refers to the queue itself; ignored", key, name)
			return ""
		case !declared[to]:
			m.warn(source, "%s.%s: %s is not declared in queues; ignored", key, name, to)
			return ""
		}
		return to
	}
	q.ForwardTo = usable("moveTo", q.ForwardTo)
	if len(q.CopyTo) == 0 {
		return
	}
	switch to := usable("copyTo", q.CopyTo[0]); to {
	case "":
		q.CopyTo = nil
	case q.ForwardTo:
		m.warn(source, "%s.copyTo: %s is also the moveTo target and receives each message only once", key, to)
		q.CopyTo = nil
	default:
		q.CopyTo = []string{to}
	}
}

// finishDeadLetters corrects q's dead-letter queue setting:
//   - If it names "dlq" but the file declares only "dlq.fifo", the suffix is added.
//   - If it names q itself, the setting is dropped.
//   - If it names a queue that the file does not declare, that queue is added to the configuration.
func (m *importer) finishDeadLetters(q *configs.Queue, declared map[string]bool, key string, source *hocon.Value) {
	d := &q.DeadLetter
	if d.Queue != "" && !declared[d.Queue] && declared[d.Queue+fifoSuffix] {
		d.Queue += fifoSuffix
	}
	switch {
	case d.Queue == "":
	case d.Queue == q.Name:
		m.warn(source, "%s.deadLettersQueue: refers to the queue itself; ignored", key)
		*d = configs.DeadLetter{}
	case !declared[d.Queue]:
		m.warn(source, "%s.deadLettersQueue: %s is not declared in queues and will be created", key, d.Queue)
		m.out.PutQueue(configs.Queue{Name: d.Queue})
		declared[d.Queue] = true
	}
}
