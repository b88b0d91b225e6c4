package activemq

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
)

// Limits on the input.
const (
	maxFileBytes = 16 << 20
	maxFiles     = 100
)

// document is a Spring configuration with its imports. It also collects the notes and errors about them.
type document struct {
	dir        string // of the main file
	roots      []*element
	beans      map[string]*element // by ID
	properties *placeholders
	notes      []notes.Note
	errs       []error
}

func load(path string, o Options) (*document, error) {
	data, err := readFile(path)
	if err != nil {
		return nil, err
	}
	dir, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	d := &document{dir: dir, beans: map[string]*element{}, properties: newPlaceholders(dir, o)}
	return d, d.add(path, data)
}

// add parses a file, and the properties files and imports that it names.
func (d *document) add(path string, data []byte) error {
	root, err := d.parse(path, data)
	if err != nil {
		return err
	}
	root.used = true
	d.roots = append(d.roots, root)
	for _, e := range root.children {
		if id := e.raw("id"); id != "" {
			d.beans[id] = e
		}
		class := e.raw("class")
		if e.name == "property-placeholder" || strings.HasSuffix(class, "PlaceholderConfigurer") {
			d.properties.configure(e)
		} else if strings.HasPrefix(class, "org.jasypt.encryption.") {
			d.properties.configureEncryption(e)
		}
	}
	for _, e := range root.all("import") {
		e.skip()
		resource := e.raw("resource")
		if strings.HasPrefix(filepath.Base(resource), "jetty") {
			e.note(notes.NotNeeded, "import %s: the admin listener (127.0.0.1:9325) serves the console and Jolokia; "+
				"Jetty's address and users are not converted", resource)
			continue
		}
		file, data, err := d.open(filepath.Dir(path), resource)
		switch {
		case err != nil:
			e.note(notes.NotSupported, "import %s: not converted: %v", resource, err)
		case len(d.roots) == maxFiles || slices.ContainsFunc(d.roots, func(r *element) bool { return r.file == file }):
			e.fail("import %s: the file is imported twice, or there are more than %d files", resource, maxFiles)
		default:
			if err := d.add(file, data); err != nil {
				return err
			}
		}
	}
	return nil
}

// open reads a Spring resource. Configurations are often copied from another machine, so it also looks for the file's base
// name beside the main file.
func (d *document) open(dir, resource string) (path string, data []byte, err error) {
	if path, err = d.properties.expand(resource); err != nil {
		return "", nil, err
	}
	path = strings.TrimPrefix(strings.TrimPrefix(path, "file:"), "classpath:")
	if !filepath.IsAbs(path) {
		path = filepath.Join(dir, path)
	}
	if _, err := os.Stat(path); os.IsNotExist(err) {
		path = filepath.Join(d.dir, filepath.Base(path))
	}
	data, err = readFile(path)
	return path, data, err
}

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if len(data) > maxFileBytes {
		return nil, fmt.Errorf("%s is larger than %d bytes", path, maxFileBytes)
	}
	return data, err
}

// broker returns the first <broker> element, and reports the others.
func (d *document) broker() (*element, error) {
	var found []*element
	profiles := false
	var search func(*element)
	search = func(e *element) {
		profiles = profiles || e.has("profile")
		if e.name == "broker" {
			found = append(found, e)
		}
		for _, c := range e.all("broker", "beans") {
			search(c)
		}
	}
	for _, root := range d.roots {
		search(root)
	}
	switch {
	case len(found) == 0:
		return nil, fmt.Errorf("%v: no <broker> element: expected the activemq.xml of ActiveMQ Classic, not of Artemis",
			d.roots[0].position)
	case len(found) > 1 && profiles:
		return nil, fmt.Errorf("%v: a second <broker> element, "+
			"and Spring profiles decide whose security settings apply: keep only one", found[1].position)
	}
	for _, other := range found[1:] {
		other.omit(notes.NotSupported, "only the first broker is converted; put each of the others in a file of its own")
	}
	return found[0], nil
}
