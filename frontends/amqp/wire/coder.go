package wire

import (
	"cmp"
	"encoding/binary"
	"math"
)

// Optional is a uint field that can be null.
type Optional struct {
	N   uint32
	Set bool
}

// Some returns an Optional that holds n.
func Some(n uint32) Optional { return Optional{n, true} }

// Or returns the field's value, or the given default if the field is null.
func (o Optional) Or(standard uint32) uint32 {
	if o.Set {
		return o.N
	}
	return standard
}

// coder encodes or decodes the fields of a described list, so that each type lists its fields only once. A field with
// its zero value is encoded as null, unless it is mandatory.
type coder struct {
	encoding  bool
	mandatory bool // applies to the next field only; see must

	in   Elements
	last Value // the field that was read last

	out []byte
	// Trailing nulls are left out, so the list ends with the last other field.
	start, written, end, count int
}

func decoder(list Value) coder { return coder{in: list.Elements(CodeList)} }

func encoder(b []byte, d Descriptor) coder {
	b, start := BeginCompound(AppendDescriptor(b, d), CodeList)
	return coder{encoding: true, out: b, start: start, end: len(b)}
}

// finish returns the output of an encoder.
func (c *coder) finish() []byte { return EndCompound(c.out[:c.end], c.start, c.count) }

// must marks the next field as mandatory.
func (c *coder) must() *coder {
	c.mandatory = true
	return c
}

func (c *coder) fail(err error) {
	if err != nil {
		c.in.Err = cmp.Or(c.in.Err, err)
		c.in.Left = 0
	}
}

// next moves to the next field, and reports whether the caller must write it and whether the caller must read c.last.
func (c *coder) next(zero bool) (write, read bool) {
	mandatory := c.mandatory
	c.mandatory = false
	switch {
	case !c.encoding:
		if c.last = c.in.Next(); mandatory && c.last.IsNull() {
			c.fail(malformed("a mandatory field is missing"))
		}
		return false, !c.last.IsNull()
	case zero && !mandatory:
		c.out = AppendNull(c.out)
		c.written = c.written + 1
		return false, false
	}
	return true, false
}

// wrote takes c.out with one more field.
func (c *coder) wrote(out []byte) {
	c.out = out
	c.written++
	c.end = len(out)
	c.count = c.written
}

// check fails unless the field that was read has the right type.
func (c *coder) check(ok bool) {
	if !ok {
		c.fail(malformed("a field has the wrong type or is out of range (format code %#02x)", c.last[0]))
	}
}

// skip passes over fields that this package does not use.
func (c *coder) skip(fields int) {
	for range fields {
		c.next(true)
	}
}

func (c *coder) value(p *Value) {
	if write, read := c.next(p.IsNull()); write {
		c.wrote(append(c.out, *p...))
	} else if read {
		*p = c.last
	}
}

func (c *coder) bool(p *bool) {
	if write, read := c.next(!*p); write {
		c.wrote(AppendBool(c.out, *p))
	} else if read {
		*p, read = c.last.Bool()
		c.check(read)
	}
}

// number codes an unsigned integer of the type t.
func number[T uint8 | uint32 | uint64](c *coder, t Code, p *T) {
	if write, read := c.next(*p == 0); write {
		c.wrote(AppendNumber(c.out, t, uint64(*p)))
	} else if read {
		n, ok := c.last.Uint()
		*p = T(n)
		c.check(ok && uint64(*p) == n && (t != CodeUshort || n <= math.MaxUint16))
	}
}

func (c *coder) uint(p *uint32) { number(c, CodeUint, p) }

func (c *coder) optional(t Code, p *Optional) {
	c.mandatory = c.encoding && p.Set
	number(c, t, &p.N)
	if !c.encoding {
		p.Set = !c.last.IsNull()
	}
}

// text codes a string or a symbol, as t says. The decoder accepts either.
func (c *coder) text(t Code, p *string) {
	if write, read := c.next(*p == ""); write {
		c.wrote(AppendBytes(c.out, t, *p))
	} else if read {
		content, ok := c.last.Bytes()
		*p = string(content)
		c.check(ok)
	}
}

// binary codes a binary field. It is nil if the field is null.
func (c *coder) binary(p *[]byte) {
	if write, read := c.next(*p == nil); write {
		c.wrote(AppendBytes(c.out, CodeBinary, *p))
	} else if read {
		*p, read = c.last.Bytes()
		c.check(read)
	}
}

func (c *coder) symbols(p *[]string) {
	if write, read := c.next(len(*p) == 0); write {
		b, start := BeginCompound(c.out, CodeArray)
		b = append(b, byte(CodeSymbol))
		for _, s := range *p {
			b = append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...)
		}
		c.wrote(EndCompound(b, start, len(*p)))
	} else if read {
		var err error
		*p, err = c.last.symbols()
		c.fail(err)
	}
}

// nested codes a field that is itself a described list. The encoder writes null if *d is 0. The fields function can fail
// for a descriptor that it does not expect.
func (c *coder) nested(d *Descriptor, fields func(*coder)) {
	// The nested list borrows c, which keeps a second coder from being allocated.
	if write, read := c.next(*d == 0); write {
		outer := *c
		*c = encoder(c.out, *d)
		fields(c)
		out := c.finish()
		*c = outer
		c.wrote(out)
	} else if read {
		outer := *c
		var list Value
		*d, list = c.last.Described()
		*c = decoder(list)
		fields(c)
		err := c.in.Err
		*c = outer
		c.fail(err)
	}
}

func (c *coder) unexpected(d Descriptor) { c.fail(malformed("unexpected descriptor %#x", uint64(d))) }
