package jms

import (
	"bytes"
	"math"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// Attribute types of JMS properties. They are valid SQS data types, and they are persisted.
const (
	typeString = "String"
	typeByte   = "Number.byte"
	typeShort  = "Number.short"
	typeInt    = "Number.int"
	typeLong   = "Number.long"
	typeFloat  = "Number.float"
	typeDouble = "Number.double"
	typeBinary = "Binary"
	// SQS numbers cannot be infinite or NaN, so those values have string types.
	typeSpecialFloat  = "String.float"
	typeSpecialDouble = "String.double"
	// typeEncoded marks a system attribute that holds one property as an encoded wire.Map. It is used for null, char,
	// map and list values, which other protocols cannot represent.
	typeEncoded = "Binary.openwire"
)

// toAttribute converts a property to an attribute.
func toAttribute(p wire.Property) (a core.Attribute, err error) {
	a.Name = p.Name
	switch v := p.Value.(type) {
	case string:
		a.Type, a.Value = typeString, []byte(v)
	case bool:
		a.Type, a.Value = message.TypeBoolean, strconv.AppendBool(nil, v)
	case int8:
		a.Type, a.Value = typeByte, decimal(int64(v))
	case int16:
		a.Type, a.Value = typeShort, decimal(int64(v))
	case int32:
		a.Type, a.Value = typeInt, decimal(int64(v))
	case int64:
		a.Type, a.Value = typeLong, decimal(v)
	case float32:
		a.Type, a.Value = formatFloat(float64(v), 32, typeFloat, typeSpecialFloat)
	case float64:
		a.Type, a.Value = formatFloat(v, 64, typeDouble, typeSpecialDouble)
	case []byte:
		a.Type, a.Value = typeBinary, v
	default:
		// The kind is not AttributeUser, so other protocols do not deliver the attribute.
		a.Kind, a.Name, a.Type = core.AttributeSystem, message.EncodedProperty, typeEncoded
		a.Value, err = wire.AppendMap(nil, wire.Map{p})
	}
	return a, err
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }

// formatFloat returns the attribute type and text of f. The type is special if f is infinite or NaN.
func formatFloat(f float64, bits int, finite, special string) (string, []byte) {
	text := strconv.AppendFloat(nil, f, 'g', -1, bits)
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return special, text
	}
	if !bytes.ContainsAny(text, ".e") {
		text = append(text, ".0"...) // or selectors would divide the value as an integer
	}
	return finite, text
}

// propertyValue returns the Java value of an attribute. A value that does not suit its type is delivered as a string.
func propertyValue(a *core.Attribute) any {
	if strings.HasPrefix(a.Type, typeBinary) {
		return a.Value
	}
	text, typ := string(a.Value), a.Type
	if a.Kind == core.AttributeProperty && a.Name == message.PropertyOriginalExpiration {
		typ = typeLong
	}
	switch {
	case typ == message.TypeBoolean:
		return text == "true"
	case typ == typeSpecialFloat, typ == typeSpecialDouble, strings.HasPrefix(typ, "Number"):
		return number(typ, text)
	}
	return text
}

// number parses a numeric attribute. If the type names no Java type that can hold the value, the result is the first of
// int, long and double that can. An integer that is too large for a long stays a string.
func number(typ, text string) any {
	float := typ == typeFloat || typ == typeSpecialFloat
	if float || typ == typeDouble || typ == typeSpecialDouble || strings.ContainsAny(text, ".eE") {
		if f, err := strconv.ParseFloat(text, 32); float && err == nil {
			return float32(f)
		}
		if f, err := strconv.ParseFloat(text, 64); err == nil {
			return f
		}
		return text
	}
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err != nil:
		return text
	case typ == typeByte && n == int64(int8(n)):
		return int8(n)
	case typ == typeShort && n == int64(int16(n)):
		return int16(n)
	case typ != typeLong && n == int64(int32(n)):
		return int32(n)
	}
	return n
}
