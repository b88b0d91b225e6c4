package main

import (
	"cmp"
	"encoding/json/jsontext"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3gen"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/status"
)

func schemaName(t reflect.Type) string {
	renamed := map[reflect.Type]string{
		reflect.TypeFor[access.User]():                            "StoredUser",
		reflect.TypeFor[adminapi.History[adminapi.NodeSample]]():  "NodeHistory",
		reflect.TypeFor[adminapi.History[adminapi.QueueSample]](): "QueueHistory",
		reflect.TypeFor[fault.Rule]():                             "FaultRule",
		reflect.TypeFor[fault.Status]():                           "Fault",
		reflect.TypeFor[status.Cluster]():                         "ClusterStatus",
		reflect.TypeFor[status.Log]():                             "ClusterLog",
		reflect.TypeFor[status.LogReplica]():                      "ClusterLogReplica",
		reflect.TypeFor[status.Node]():                            "ClusterNode",
		reflect.TypeFor[status.Usage]():                           "ClusterNodeUsage",
	}
	return cmp.Or(renamed[t], t.Name())
}

// customSchema returns the schema of a type that has its own JSON encoding, and nil for other types.
func customSchema(t reflect.Type) *openapi3.Schema {
	switch t {
	case reflect.TypeFor[time.Time](), reflect.TypeFor[adminapi.Time]():
		return openapi3.NewDateTimeSchema()
	case reflect.TypeFor[jsontext.Value]():
		return openapi3.NewObjectSchema()
	case reflect.TypeFor[adminapi.Duration]():
		return openapi3.NewStringSchema().WithPattern(adminapi.DurationPattern)
	case reflect.TypeFor[adminapi.Limit]():
		unlimited := openapi3.NewStringSchema().WithEnum("unlimited")
		return openapi3.NewOneOfSchema(openapi3.NewInt64Schema().WithMin(0).WithNullable(), unlimited)
	case reflect.TypeFor[adminapi.ByteSize]():
		return openapi3.NewOneOfSchema(openapi3.NewStringSchema(), openapi3.NewIntegerSchema())
	case reflect.TypeFor[adminapi.RawText]():
		return reference("RawText")
	case reflect.TypeFor[adminapi.Settings]():
		return reference("QueueSettings")
	case reflect.TypeFor[adminapi.SettingsUpdate]():
		return reference("QueueSettingsUpdate")
	}
	return nil
}

// reference refers to a named schema. The library encodes Extensions as they are, so they can hold any keyword.
func reference(name string) *openapi3.Schema {
	return &openapi3.Schema{Extensions: object{"$ref": "#/components/schemas/" + name}}
}

func isReference(s *openapi3.Schema) bool { return s.Extensions["$ref"] != nil }

// schema returns the schema of t, and adds the structs in it to g.schemas.
func (g *generator) schema(t reflect.Type) *openapi3.SchemaRef {
	value := reflect.New(t).Interface()
	ref, err := openapi3gen.NewSchemaRefForValue(value, nil, openapi3gen.SchemaCustomizer(g.customize))
	g.record(err)
	return ref
}

// customize adjusts a schema that the library has generated. It sees the fields of a struct before the struct.
func (g *generator) customize(_ string, t reflect.Type, _ reflect.StructTag, s *openapi3.Schema) error {
	if custom := customSchema(t); custom != nil {
		*s = *custom
		return nil
	}
	s.Nullable = false      // the broker omits nil pointers
	s.Min, s.Max = nil, nil // the range of a Go type is not part of the API
	switch t.Kind() {
	case reflect.Uint32, reflect.Uint64:
		s.Format = "int64"
	case reflect.Struct:
		name := schemaName(t)
		if other, ok := g.types[name]; ok && other != t {
			return fmt.Errorf("%v and %v have the same schema name; add one of them to schemaName", t, other)
		}
		g.describeStruct(t, s)
		g.types[name] = t
		g.schemas[name] = new(*s)
		*s = *reference(name)
	}
	return nil
}

// describeStruct applies comments and tags, by the rules in the documentation of package adminapi.
func (g *generator) describeStruct(t reflect.Type, s *openapi3.Schema) {
	comment := g.comment(t)
	s.Description = comment.description
	if comment.request {
		s.WithoutAdditionalProperties()
	}
	for _, f := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if options == "embed" {
			delete(s.Properties, f.Name)
			s.WithAnyAdditionalProperties()
		}
		if s.Properties[name] == nil {
			continue
		}
		keywords := g.parse("{" + f.Tag.Get("schema") + "}")
		optional := strings.Contains(options, "omit") || keywords["required"] == false
		delete(keywords, "required")
		if !optional {
			s.Required = append(s.Required, name)
		}
		property := s.Properties[name].Value
		if isReference(property) {
			continue // OpenAPI 3.0 allows no other keywords beside it
		}
		if strings.Contains(options, "string") {
			*property = *openapi3.NewStringSchema()
		}
		if values, ok := keywords["enum"].([]any); ok && property.Items != nil {
			property.Items.Value.Enum = values
			delete(keywords, "enum")
		}
		property.Nullable = comment.request && optional && keywords["nullable"] == nil
		property.Description = g.comment(declaringType(t, f)).fields[f.Name]
		property.Extensions = keywords
	}
}

func (g *generator) comment(t reflect.Type) typeComment {
	comment, err := g.comments.lookUp(t)
	g.record(err)
	return comment
}

// declaringType returns t, or the embedded struct from which t has the field.
func declaringType(t reflect.Type, f reflect.StructField) reflect.Type {
	for _, i := range f.Index[:len(f.Index)-1] {
		t = t.Field(i).Type
	}
	return t
}

// addSpecialSchemas adds what does not follow from the types of the operations.
func (g *generator) addSpecialSchemas() {
	g.schema(reflect.TypeFor[adminapi.ErrorResponse]())
	g.schemas["QueueSettings"] = queuesettings.ResponseSchema()
	g.schemas["QueueSettingsUpdate"] = queuesettings.RequestSchema()

	// A request to create a queue may have every field of a queue.
	request := g.schemas["CreateQueueRequest"].(*openapi3.Schema)
	for name, property := range g.schemas["Queue"].(*openapi3.Schema).Properties {
		if request.Properties[name] != nil {
			continue
		}
		ignored := *property.Value
		if isReference(&ignored) {
			ignored = *openapi3.NewObjectSchema()
		}
		ignored.Extensions = nil
		ignored.Description = "Ignored."
		request.WithProperty(name, ignored.WithNullable())
	}
}
