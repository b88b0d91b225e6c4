package jsonschema

import (
	"bytes"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/leasemq/broker/internal/textfile"
)

// fileLoader loads a schema file, and each file that a $ref names.
type fileLoader struct{}

// Load implements [jsonschema.URLLoader].
func (fileLoader) Load(url string) (any, error) {
	path, err := jsonschema.FileLoader{}.ToFile(url)
	if err != nil {
		return nil, err
	}
	text, err := textfile.ReadUTF8(path, textfile.MaxBytes)
	if err != nil {
		return nil, err
	}
	return jsonschema.UnmarshalJSON(bytes.NewReader(text))
}
