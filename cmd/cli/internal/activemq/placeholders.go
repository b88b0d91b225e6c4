package activemq

import (
	"bytes"
	"cmp"
	"crypto/cipher"
	"crypto/des"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/magiconair/properties"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/internal/textfile"
)

// maxSubstitutions bounds the work for one value, whose placeholders may refer to each other.
const maxSubstitutions = 200

// placeholders holds the values for ${NAME}, and the password for ENC(...).
type placeholders struct {
	given, files, environment, builtIn map[string]string
	environmentFirst                   bool
	missingFile                        string // a required properties file, which might have overridden any default
	password, passwordVariable         string
}

func newPlaceholders(dir string, o Options) *placeholders {
	// The examples use the main directory's files.
	if home, ok := strings.CutSuffix(dir, filepath.FromSlash("/examples/conf")); ok {
		dir = filepath.Join(home, "conf")
	}
	p := &placeholders{
		given: o.Properties, files: map[string]string{}, environment: map[string]string{},
		passwordVariable: "ACTIVEMQ_ENCRYPTION_PASSWORD",
		builtIn: map[string]string{ // ActiveMQ's start script sets these
			"activemq.conf": dir, "activemq.home": filepath.Dir(dir),
			"java.security.auth.login.config": "${activemq.conf}/login.config",
			"activemq.base":                   "${activemq.home}", "activemq.data": "${activemq.base}/data",
		},
	}
	for _, entry := range o.Environ {
		name, value, _ := strings.Cut(entry, "=")
		p.environment[name] = value
	}
	return p
}

// configure loads the values of a placeholder configurer.
func (p *placeholders) configure(bean *element) {
	bean.flattenProperties()
	bean.skip()
	mode := bean.raw("systemPropertiesModeName") + bean.raw("system-properties-mode")
	firstByDefault := mode == "" && !strings.HasSuffix(bean.raw("class"), "PropertyPlaceholderConfigurer")
	p.environmentFirst = strings.HasSuffix(mode, "OVERRIDE") || mode == "ENVIRONMENT" || firstByDefault
	for _, name := range []string{"placeholderPrefix", "placeholderSuffix", "valueSeparator"} {
		if bean.has(name) { // an unexpanded placeholder would become a password
			bean.fail("%s is not supported: write placeholders as ${NAME:DEFAULT}", name)
		}
	}
	locations := splitList(bean.raw("location") + "," + bean.raw("locations"))
	bean.walk(func(e *element) {
		switch e.name {
		case "value":
			locations = append(locations, e.text)
		case "prop":
			p.files[e.raw("key")] = e.text
		}
	})
	inline, err := parseProperties([]byte(bean.raw("properties")))
	if err != nil {
		bean.fail("%v", err)
	}
	maps.Copy(p.files, inline)
	for _, location := range locations {
		values, err := bean.doc.readProperties(bean.doc.dir, location)
		if errors.Is(err, textfile.ErrNUL) || errors.Is(err, textfile.ErrInvalidUTF8) {
			bean.fail("%v", err)
		} else if err != nil {
			bean.note(notes.Changed, "the properties in %s are not used: %v", location, err)
			if bean.raw("ignoreResourceNotFound")+bean.raw("ignore-resource-not-found") != "true" {
				p.missingFile = location
			}
		}
		maps.Copy(p.files, values)
	}
}

// configureEncryption takes the password from a Jasypt bean.
func (p *placeholders) configureEncryption(bean *element) {
	bean.flattenProperties()
	bean.skip()
	p.password = cmp.Or(bean.raw("password"), p.password)
	p.passwordVariable = cmp.Or(bean.raw("passwordEnvName"), bean.raw("passwordSysPropertyName"), p.passwordVariable)
}

func (d *document) readProperties(dir, resource string) (map[string]string, error) {
	path, data, err := d.open(dir, resource)
	if err != nil {
		return nil, err
	}
	data, err = io.ReadAll(textfile.NewLatin1Reader(bytes.NewReader(data)))
	if err == nil {
		err = textfile.CheckUTF8(data)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return parseProperties(data)
}

func parseProperties(data []byte) (map[string]string, error) {
	loader := properties.Loader{Encoding: properties.UTF8, DisableExpansion: true}
	values, err := loader.LoadBytes(textfile.NormalizeLines(data))
	if err != nil {
		return nil, err
	}
	return values.Map(), nil
}

func (p *placeholders) lookup(name string) (string, bool) {
	sources := []map[string]string{p.given, p.files, p.environment, p.builtIn}
	if p.environmentFirst {
		sources[1], sources[2] = sources[2], sources[1]
	}
	for _, source := range sources {
		if value, ok := source[name]; ok {
			return value, true
		}
	}
	return "", false
}

// expand replaces ${NAME} and ${NAME:DEFAULT}, which may be nested.
func (p *placeholders) expand(text string) (string, error) {
	budget := maxSubstitutions
	text, err := p.substitute(text, &budget)
	if _, rest, ok := strings.Cut(text, "#{"); ok && strings.Contains(rest, "}") {
		return "", errors.New("cannot evaluate a Spring expression: replace #{...} with its value or with ${NAME}")
	}
	return text, err
}

func (p *placeholders) substitute(text string, budget *int) (string, error) {
	before, rest, _ := strings.Cut(text, "${")
	inner, after, ok := cutOutsideBraces(rest, '}')
	if !ok {
		return p.decrypt(text)
	}
	*budget--
	if *budget < 0 {
		return "", errors.New("placeholders refer to each other in a cycle")
	}
	name, fallback, hasFallback := cutOutsideBraces(inner, ':')
	name, err := p.substitute(name, budget)
	if err != nil {
		return "", err
	}
	value, ok := p.lookup(name)
	if !ok {
		// In ${env:NAME}, the author meant no default, and NAME must not become a password.
		if !hasFallback || name == "env" {
			return "", fmt.Errorf("${%s} has no value: pass --property %[1]s=VALUE, or set it in the environment", name)
		}
		if p.missingFile != "" {
			return "", fmt.Errorf("${%s} may be set in %s, which cannot be read: "+
				"supply the file, or pass --property %[1]s=VALUE", name, p.missingFile)
		}
		value = fallback
	}
	if value, err = p.substitute(value, budget); err != nil {
		return "", err
	}
	after, err = p.substitute(after, budget)
	return before + value + after, err
}

func cutOutsideBraces(text string, separator byte) (before, after string, found bool) {
	depth := 0
	for i := range len(text) {
		switch {
		case text[i] == separator && depth == 0:
			return text[:i], text[i+1:], true
		case text[i] == '{':
			depth++
		case text[i] == '}':
			depth--
		}
	}
	return text, "", false
}

// decrypt decodes ENC(...), as written by "activemq encrypt" with PBEWithMD5AndDES (RFC 8018, section 6.1). It returns
// other text unchanged.
func (p *placeholders) decrypt(text string) (string, error) {
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), "ENC(")
	if !ok || !strings.HasSuffix(encoded, ")") {
		return text, nil
	}
	failure := fmt.Errorf("cannot decrypt ENC(...): "+
		"set %s to the password, or give the plain value if the algorithm is not PBEWithMD5AndDES", p.passwordVariable)
	password, _ := p.lookup(p.passwordVariable)
	password = cmp.Or(password, p.password)
	data, err := base64.StdEncoding.DecodeString(strings.TrimSuffix(encoded, ")"))
	if err != nil || password == "" || len(data) < 2*des.BlockSize || len(data)%des.BlockSize != 0 {
		return "", failure
	}
	const iterations = 1000
	salt := data[:des.BlockSize]
	data = data[des.BlockSize:]
	key := md5.Sum(append([]byte(password), salt...))
	for range iterations - 1 {
		key = md5.Sum(key[:])
	}
	block, err := des.NewCipher(key[:des.BlockSize])
	if err != nil {
		return "", err
	}
	cipher.NewCBCDecrypter(block, key[des.BlockSize:]).CryptBlocks(data, data)
	padding := data[len(data)-1]
	plain, ok := bytes.CutSuffix(data, bytes.Repeat([]byte{padding}, int(padding)))
	if !ok || padding == 0 || !utf8.Valid(plain) {
		return "", failure
	}
	return string(plain), nil
}
