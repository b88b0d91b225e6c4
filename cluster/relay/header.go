package relay

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/pires/go-proxyproto"
)

// ErrHeader is wrapped by all errors from reading a PROXY header.
var ErrHeader = errors.New("invalid PROXY protocol header")

const (
	fixedBytes = 16  // size of the part of a version 2 header that precedes the addresses
	maxV1Bytes = 107 // maximum size of a version 1 header
	// The types of the extension fields (TLVs) are in the range that the PROXY protocol reserves for applications.
	tlvListener  = 0xE0
	tlvMarker    = 0xE1
	maxNameBytes = 64 // maximum length of a listener name
)

// header describes the original client connection.
type header struct {
	client   netip.AddrPort
	standby  netip.AddrPort // the address that the client connected to
	listener string
	marker   string // see markerBytes; empty if the standby does not report the client's room
}

// append appends the binary encoding of h to b.
func (h header) append(b []byte) ([]byte, error) {
	if !h.client.IsValid() || !h.standby.IsValid() {
		return b, fmt.Errorf("%v or %v is not an IP address", h.client, h.standby)
	}
	if err := checkName(h.listener); err != nil {
		return b, err
	}
	proxy := proxyproto.HeaderProxyFromAddrs(2, net.TCPAddrFromAddrPort(h.client), net.TCPAddrFromAddrPort(h.standby))
	tlvs := []proxyproto.TLV{{Type: tlvListener, Value: []byte(h.listener)}}
	if h.marker != "" {
		tlvs = append(tlvs, proxyproto.TLV{Type: tlvMarker, Value: []byte(h.marker)})
	}
	if err := proxy.SetTLVs(tlvs); err != nil {
		return b, err
	}
	encoded, err := proxy.Format()
	return append(b, encoded...), err
}

// readHeader reads the header that a standby sends.
func readHeader(r io.Reader) (header, error) {
	proxy, err := readProxyHeader(r)
	if err != nil {
		return header{}, err
	}
	client, standby, isTCP := proxy.TCPAddrs()
	tlvs, err := proxy.TLVs()
	h := header{client: addrPort(client), standby: addrPort(standby)}
	listeners := 0
	for _, tlv := range tlvs {
		switch {
		case tlv.Type == tlvListener:
			h.listener = string(tlv.Value)
			listeners++
		case tlv.Type == tlvMarker && len(tlv.Value) == markerBytes:
			h.marker = string(tlv.Value)
		}
	}
	if err != nil || !isTCP || !proxy.Command.IsProxy() || listeners != 1 {
		return header{}, fmt.Errorf("%w: expected TCP addresses and one listener name", ErrHeader)
	}
	if err := checkName(h.listener); err != nil {
		return header{}, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	return h, nil
}

// readProxyHeader reads a PROXY header of either version without consuming any bytes after it.
func readProxyHeader(r io.Reader) (h *proxyproto.Header, err error) {
	// The PROXY parser would read past the header and consume client data. To prevent that, find the end of the header
	// here and give the parser only those bytes.
	var b bytes.Buffer
	_, err = io.CopyN(&b, r, int64(len(proxyproto.SIGV2)))
	if bytes.Equal(b.Bytes(), proxyproto.SIGV2) {
		if _, err = io.CopyN(&b, r, int64(fixedBytes-b.Len())); err == nil {
			length := binary.BigEndian.Uint16(b.Bytes()[fixedBytes-2:])
			_, err = io.CopyN(&b, r, int64(min(length, proxyproto.MaxV2HeaderSize)))
		}
	} else if bytes.HasPrefix(b.Bytes(), proxyproto.SIGV1) {
		for err == nil && b.Len() < maxV1Bytes && !bytes.HasSuffix(b.Bytes(), []byte("\n")) {
			_, err = io.CopyN(&b, r, 1)
		}
	}
	if err == nil {
		h, err = proxyproto.Read(bufio.NewReaderSize(&b, b.Len()))
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	return h, nil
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
