package node

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
)

// The extensions that decide which certificates a revocation list covers (RFC 5280, sections 4.2.1.13, 5.2.4 and 5.2.5).
var (
	oidDeltaIndicator           = asn1.ObjectIdentifier{2, 5, 29, 27}
	oidIssuingDistributionPoint = asn1.ObjectIdentifier{2, 5, 29, 28}
	oidDistributionPoints       = asn1.ObjectIdentifier{2, 5, 29, 31}
)

// listScope is the issuing distribution point of a revocation list. The zero value covers all certificates of the CA.
type listScope struct {
	Point          pointName      `asn1:"optional,tag:0"`
	OnlyUsers      bool           `asn1:"optional,tag:1"`
	OnlyCAs        bool           `asn1:"optional,tag:2"`
	OnlyReasons    asn1.BitString `asn1:"optional,tag:3"`
	Indirect       bool           `asn1:"optional,tag:4"`
	OnlyAttributes bool           `asn1:"optional,tag:5"`
}

// certificatePoint is a distribution point that a certificate names.
type certificatePoint struct {
	Point       pointName      `asn1:"optional,tag:0"`
	OnlyReasons asn1.BitString `asn1:"optional,tag:1"`
}

type pointName struct {
	Raw   asn1.RawContent // empty if there is no name
	Names []asn1.RawValue `asn1:"optional,tag:0"` // empty if the name is relative to the CA's
}

func (p pointName) has(name asn1.RawValue) bool {
	return slices.ContainsFunc(p.Names, func(own asn1.RawValue) bool { return bytes.Equal(own.FullBytes, name.FullBytes) })
}

// scopeOf returns the scope of a list with the given extensions. It fails if the list may omit a revoked certificate
// within that scope.
func scopeOf(extensions []pkix.Extension) (scope listScope, _ error) {
	for _, e := range extensions {
		switch {
		case e.Id.Equal(oidIssuingDistributionPoint):
			if _, err := asn1.Unmarshal(e.Value, &scope); err != nil {
				return scope, errors.New("has a malformed issuing distribution point")
			}
		case e.Critical:
			return scope, fmt.Errorf("has the critical extension %v, so it may be a delta list", e.Id)
		case e.Id.Equal(oidDeltaIndicator):
			return scope, errors.New("is a delta list")
		}
	}
	switch {
	case scope.Indirect:
		return scope, errors.New("is indirect")
	case scope.OnlyReasons.Bytes != nil:
		return scope, errors.New("is limited to some reasons")
	}
	return scope, nil
}

// covers reports whether the list would name a certificate of its CA if that were revoked. A CA can have a list for each
// distribution point. A certificate that names no point, as is step-ca's default, is covered by any of them unless
// strict is set.
func (s listScope) covers(cert *x509.Certificate, strict bool) bool {
	wrongKind := s.OnlyAttributes || (s.OnlyUsers && cert.IsCA) || (s.OnlyCAs && !cert.IsCA)
	if wrongKind {
		return false
	}
	if len(s.Point.Raw) == 0 {
		return true
	}
	i := slices.IndexFunc(cert.Extensions, func(e pkix.Extension) bool { return e.Id.Equal(oidDistributionPoints) })
	if i < 0 {
		return !strict
	}
	var points []certificatePoint
	_, err := asn1.Unmarshal(cert.Extensions[i].Value, &points)
	return err == nil && slices.ContainsFunc(points, func(p certificatePoint) bool {
		return p.OnlyReasons.Bytes == nil && slices.ContainsFunc(p.Point.Names, s.Point.has)
	})
}
