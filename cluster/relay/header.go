package relay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
)

// ErrHeader is wrapped by all errors from reading a PROXY header.
var ErrHeader = errors.New("invalid PROXY protocol header")

// The PROXY protocol, version 2.
const (
	signature      = "\r\n\r\n\x00\r\nQUIT\n"
	fixedBytes     = len(signature) + 4 // size of the part before the addresses
	versionCommand = 0x21               // version 2, PROXY
	familyTCP4     = 0x11
	familyTCP6     = 0x21
	addressBytes4  = 2*4 + 2*2
	addressBytes6  = 2*16 + 2*2
	tlvBytes       = 3    // size of the type and length that start each TLV (type-length-value) extension field
	tlvListener    = 0xE0 // TLV type for the listener name; the PROXY protocol reserves it for applications
)

// Size limits of a header.
const (
	maxHeaderBytes = 512 // limit on the addresses and extension fields that follow the fixed-size prefix
	maxNameBytes   = 64  // length of a listener name
)

// header describes the original client connection.
type header struct {
	client   netip.AddrPort
	standby  netip.AddrPort // the address that the client connected to
	listener string
}

// append appends h in its binary form.
func (h header) append(b []byte) ([]byte, error) {
	client, standby := h.client.Addr().Unmap(), h.standby.Addr().Unmap()
	if !client.IsValid() || !standby.IsValid() {
		return b, fmt.Errorf("%v or %v is not an IP address", h.client, h.standby)
	}
	if err := checkName(h.listener); err != nil {
		return b, err
	}
	b = append(append(b, signature...), versionCommand)
	length := tlvBytes + len(h.listener)
	if client.Is4() && standby.Is4() {
		b = binary.BigEndian.AppendUint16(append(b, familyTCP4), uint16(addressBytes4+length))
		b = append(append(b, client.AsSlice()...), standby.AsSlice()...)
	} else {
		from, to := client.As16(), standby.As16()
		b = binary.BigEndian.AppendUint16(append(b, familyTCP6), uint16(addressBytes6+length))
		b = append(append(b, from[:]...), to[:]...)
	}
	b = binary.BigEndian.AppendUint16(b, h.client.Port())
	b = binary.BigEndian.AppendUint16(b, h.standby.Port())
	b = binary.BigEndian.AppendUint16(append(b, tlvListener), uint16(len(h.listener)))
	return append(b, h.listener...), nil
}

// readHeader reads one header without consuming any bytes after it.
func readHeader(r io.Reader) (header, error) {
	var fixed [fixedBytes]byte
	if _, err := io.ReadFull(r, fixed[:]); err != nil {
		return header{}, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	rest := fixed[len(signature):]
	length := int(binary.BigEndian.Uint16(rest[2:]))
	switch {
	case !bytes.HasPrefix(fixed[:], []byte(signature)):
		return header{}, fmt.Errorf("%w: no signature", ErrHeader)
	case rest[0] != versionCommand:
		return header{}, fmt.Errorf("%w: unsupported version and command byte %#x", ErrHeader, rest[0])
	case length > maxHeaderBytes:
		return header{}, fmt.Errorf("%w: %d bytes exceed the limit of %d", ErrHeader, length, maxHeaderBytes)
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(r, body); err != nil {
		return header{}, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	return parseHeader(rest[1], body)
}

// parseHeader parses the addresses and TLVs.
func parseHeader(family byte, body []byte) (header, error) {
	size := 0
	switch family {
	case familyTCP4:
		size = 4
	case familyTCP6:
		size = 16
	default:
		return header{}, fmt.Errorf("%w: unsupported address family %#x", ErrHeader, family)
	}
	if len(body) < 2*size+4 {
		return header{}, fmt.Errorf("%w: truncated addresses", ErrHeader)
	}
	ports := body[2*size:]
	h := header{
		client:  addressOf(body[:size], ports),
		standby: addressOf(body[size:2*size], ports[2:]),
	}
	named := false
	for tlvs := ports[4:]; len(tlvs) > 0; {
		if len(tlvs) < tlvBytes {
			return header{}, fmt.Errorf("%w: truncated TLV", ErrHeader)
		}
		kind, length := tlvs[0], int(binary.BigEndian.Uint16(tlvs[1:]))
		tlvs = tlvs[tlvBytes:]
		if length > len(tlvs) {
			return header{}, fmt.Errorf("%w: truncated TLV %#x", ErrHeader, kind)
		}
		if kind == tlvListener {
			if named {
				return header{}, fmt.Errorf("%w: duplicate listener name", ErrHeader)
			}
			h.listener, named = string(tlvs[:length]), true
		}
		tlvs = tlvs[length:]
	}
	if err := checkName(h.listener); err != nil {
		return header{}, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	return h, nil
}

func addressOf(ip, port []byte) netip.AddrPort {
	a, _ := netip.AddrFromSlice(ip) // cannot fail: ip has 4 or 16 bytes
	return netip.AddrPortFrom(a.Unmap(), binary.BigEndian.Uint16(port))
}

// checkName checks the name of a listener.
func checkName(name string) error {
	if name == "" || len(name) > maxNameBytes {
		return fmt.Errorf("invalid listener name of %d bytes: use 1 to %d", len(name), maxNameBytes)
	}
	for _, c := range []byte(name) {
		if (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' && c != '_' {
			return fmt.Errorf("invalid listener name %q: use a-z, 0-9, - or _", name)
		}
	}
	return nil
}
