package wire

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"
)

// The range of supported protocol versions.
const (
	MinVersion = 9
	MaxVersion = 12
)

// magic starts every WireFormatInfo.
const magic = "ActiveMQ"

// Format is the result of a negotiation.
type Format struct {
	Version int
	// MaxInactivity is the silence after which a peer is dead. Each peer must write more often than that, if necessary
	// a KeepAliveInfo. Zero disables the check.
	MaxInactivity time.Duration
}

// Offer returns a WireFormatInfo with the options that this package supports. A Java client closes its connection if it
// receives a frame larger than maxFrameBytes. Zero means no limit.
func Offer(maxInactivity time.Duration, maxFrameBytes int) *WireFormatInfo {
	return &WireFormatInfo{
		Version:                   MaxVersion,
		TCPNoDelay:                true,
		MaxInactivity:             maxInactivity.Milliseconds(),
		MaxInactivityInitialDelay: 10_000,
		MaxFrameSize:              int64(maxFrameBytes),
	}
}

// Negotiate returns the format that applies after the peers have exchanged local and remote.
func Negotiate(local, remote *WireFormatInfo) (Format, error) {
	version := int(min(local.Version, remote.Version))
	if version < MinVersion || version > MaxVersion {
		return Format{}, fmt.Errorf(
			"unsupported OpenWire version %d: use version %d to %d (ActiveMQ client 5.8 or later)",
			version, MinVersion, MaxVersion)
	}
	tight := local.TightEncoding && remote.TightEncoding
	cache := local.Cache && remote.Cache
	stackTrace := local.StackTrace && remote.StackTrace
	noSizePrefix := local.SizePrefixDisabled && remote.SizePrefixDisabled
	if tight || cache || stackTrace || noSizePrefix {
		return Format{}, errors.New("both peers offered an unsupported OpenWire encoding option")
	}
	ms := max(0, min(local.MaxInactivity, remote.MaxInactivity, math.MaxInt32))
	return Format{Version: version, MaxInactivity: time.Duration(ms) * time.Millisecond}, nil
}

func (c *codec) wireFormatInfo(v *WireFormatInfo) {
	var options []byte
	if !c.decoding {
		c.buf = append(c.buf, magic...)
		options, c.err = AppendMap(nil, v.options())
	} else if string(c.take(len(magic))) != magic {
		c.fail(ErrMalformed, "WireFormatInfo does not start with %q", magic)
	}
	c.int32(&v.Version)
	c.bytes(&options)
	if c.decoding && c.err == nil {
		var m Map
		m, c.err = DecodeMap(options)
		v.setOptions(m)
	}
}

func (v *WireFormatInfo) options() Map {
	m := Map{
		{"TightEncodingEnabled", v.TightEncoding},
		{"CacheEnabled", v.Cache},
		{"StackTraceEnabled", v.StackTrace},
		{"SizePrefixDisabled", v.SizePrefixDisabled},
		{"TcpNoDelayEnabled", v.TCPNoDelay},
		{"MaxInactivityDuration", v.MaxInactivity},
		{"MaxInactivityDurationInitalDelay", v.MaxInactivityInitialDelay}, // the protocol misspells this name
		{"MaxFrameSize", cmp.Or(v.MaxFrameSize, math.MaxInt64)},           // Java would treat 0 as a limit
		{"ProviderName", v.ProviderName},
		{"ProviderVersion", v.ProviderVersion},
	}
	if v.Host != "" {
		m = append(m, Property{"Host", v.Host})
	}
	return m
}

// setOptions sets the fields of v from m. It ignores unknown options and values of the wrong type.
func (v *WireFormatInfo) setOptions(m Map) {
	v.TightEncoding, _ = m.Get("TightEncodingEnabled").(bool)
	v.Cache, _ = m.Get("CacheEnabled").(bool)
	v.StackTrace, _ = m.Get("StackTraceEnabled").(bool)
	v.SizePrefixDisabled, _ = m.Get("SizePrefixDisabled").(bool)
	v.TCPNoDelay, _ = m.Get("TcpNoDelayEnabled").(bool)
	v.MaxInactivity, _ = m.Get("MaxInactivityDuration").(int64)
	v.MaxInactivityInitialDelay, _ = m.Get("MaxInactivityDurationInitalDelay").(int64)
	if size, _ := m.Get("MaxFrameSize").(int64); size != math.MaxInt64 {
		v.MaxFrameSize = size
	}
	v.Host, _ = m.Get("Host").(string)
	v.ProviderName, _ = m.Get("ProviderName").(string)
	v.ProviderVersion, _ = m.Get("ProviderVersion").(string)
}
