package node

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/certchain"
	"github.com/leasemq/broker/plugins"
)

// revocationLists holds the certificate revocation lists (CRLs) of a client_crl_file. It is immutable. The zero value
// revokes nothing.
type revocationLists struct {
	byCA       map[caID][]revocationList
	revokedCAs map[caID]bool // client CAs that are revoked, or that descend from one that is
}

// caID identifies a CA. The name is not enough, because a CA may keep it when it replaces its key.
type caID struct{ subject, key string }

func idOf(ca *x509.Certificate) caID {
	return caID{string(ca.RawSubject), string(ca.RawSubjectPublicKeyInfo)}
}

type revocationList struct {
	issuer      string
	from, until time.Time       // until is zero if the list never expires
	serials     map[string]bool // in decimal
	scope       listScope
}

func (l revocationList) expired(now time.Time) bool { return !l.until.IsZero() && now.After(l.until) }

func (l revocationList) current(now time.Time) bool { return !now.Before(l.from) && !l.expired(now) }

// readRevocationLists reads a PEM file with one or more lists. One of the CAs must have signed each.
func readRevocationLists(path string, cas []*x509.Certificate) (revocationLists, error) {
	r := revocationLists{byCA: map[caID][]revocationList{}, revokedCAs: map[caID]bool{}}
	blocks, err := certchain.ReadBlocks(path, "X509 CRL")
	if err != nil {
		return r, err
	}
	if len(blocks) == 0 {
		return r, fmt.Errorf("%s must contain one or more complete revocation lists in PEM format", path)
	}
	for _, der := range blocks {
		if err := r.add(der, cas); err != nil {
			return r, fmt.Errorf("%s: %w", path, err)
		}
	}
	return r, nil
}

func (r revocationLists) add(der []byte, cas []*x509.Certificate) error {
	//lint:ignore SA1019 ParseRevocationList refuses version 1, which "openssl ca" writes unless it numbers its lists
	crl, err := x509.ParseDERCRL(der)
	if err != nil {
		return errors.New("a revocation list is malformed")
	}
	content := crl.TBSCertList
	list := revocationList{
		issuer: content.Issuer.String(), from: content.ThisUpdate, until: content.NextUpdate, serials: map[string]bool{},
	}
	if list.scope, err = scopeOf(content.Extensions); err != nil {
		return fmt.Errorf("the list of %q %w; use the CA's complete list", list.issuer, err)
	}
	for _, entry := range content.RevokedCertificates {
		list.serials[entry.SerialNumber.String()] = true
	}
	var issuer pkix.Name
	issuer.FillFromRDNSequence(&content.Issuer)
	signer := slices.IndexFunc(cas, func(ca *x509.Certificate) bool {
		//lint:ignore SA1019 it belongs to ParseDERCRL
		return ca.Subject.String() == issuer.String() && ca.CheckCRLSignature(crl) == nil
	})
	if signer < 0 {
		return fmt.Errorf("no client CA has signed the list of %q; if an intermediate CA has, add it to the CA file",
			list.issuer)
	}
	id := idOf(cas[signer])
	r.byCA[id] = append(r.byCA[id], list)
	for _, ca := range cas {
		if list.serials[ca.SerialNumber.String()] && issuedBy(ca, cas[signer]) {
			r.revokeCA(ca, cas)
		}
	}
	return nil
}

// revokeCA marks a client CA and those below it. A verified chain may end at any of them, without the CA that revoked it.
func (r revocationLists) revokeCA(ca *x509.Certificate, cas []*x509.Certificate) {
	r.revokedCAs[idOf(ca)] = true
	for _, child := range cas {
		if !r.revokedCAs[idOf(child)] && issuedBy(child, ca) {
			r.revokeCA(child, cas)
		}
	}
}

// issuedBy reports whether parent has issued the certificate of another CA.
func issuedBy(ca, parent *x509.Certificate) bool {
	return idOf(ca) != idOf(parent) && certchain.Issued(parent, ca)
}

// revoked reports whether a certificate in one of a client's verified chains is revoked, even by an expired list.
func (r revocationLists) revoked(chains [][]*x509.Certificate) bool {
	for _, chain := range chains {
		if r.revokedCAs[idOf(chain[len(chain)-1])] {
			return true
		}
		for i, issuer := range issuersOf(chain) {
			serial := chain[i].SerialNumber.String()
			if slices.ContainsFunc(r.byCA[idOf(issuer)], func(l revocationList) bool { return l.serials[serial] }) {
				return true
			}
		}
	}
	return false
}

// issuersOf returns the CAs in a chain. A client certificate that is itself in the CA file counts as its own CA.
func issuersOf(chain []*x509.Certificate) []*x509.Certificate { return chain[min(1, len(chain)-1):] }

// verify returns why a client cannot connect. As on Mosquitto, the CA that signed its certificate needs a current list
// that covers it. For strict, see listScope.covers.
func (r revocationLists) verify(chains [][]*x509.Certificate, strict bool, now time.Time) error {
	if len(chains) == 0 {
		return nil
	}
	leaf := chains[0][0]
	lists := r.byCA[idOf(issuersOf(chains[0])[0])]
	covers := func(l revocationList) bool { return l.scope.covers(leaf, strict) }
	switch {
	case r.revoked(chains):
		return fmt.Errorf("client certificate %q with serial number %X is revoked", leaf.Subject, leaf.SerialNumber)
	case len(lists) == 0:
		return fmt.Errorf("client_crl_file has no revocation list of %q; add one to admit its clients", leaf.Issuer)
	case !slices.ContainsFunc(lists, covers):
		return fmt.Errorf("no revocation list of %q covers the client certificate %q, whose distribution points are %q; "+
			"check the lists' issuing distribution points", leaf.Issuer, leaf.Subject, leaf.CRLDistributionPoints)
	case !slices.ContainsFunc(lists, func(l revocationList) bool { return covers(l) && l.current(now) }):
		return fmt.Errorf("the revocation list of %q has expired or is not yet valid; renew it", leaf.Issuer)
	}
	return nil
}

// warnings names the CAs that have no current list, or will soon have none.
func (r revocationLists) warnings(now time.Time) (all []string) {
	type group struct {
		ca    caID
		point string
	}
	groups := map[group][]revocationList{} // the lists in a group can replace each other
	for ca, lists := range r.byCA {
		for _, l := range lists {
			if !l.scope.OnlyCAs && !l.scope.OnlyAttributes {
				g := group{ca, string(l.scope.Point.Raw)}
				groups[g] = append(groups[g], l)
			}
		}
	}
	for _, lists := range groups {
		// A list that is valid for less than four times the notice would warn for too much of its life.
		lasts := func(l revocationList) bool {
			return l.current(now) && !l.expired(now.Add(min(certificateNotice, l.until.Sub(l.from)/4)))
		}
		if !slices.ContainsFunc(lists, lasts) {
			l := slices.MaxFunc(lists, func(a, b revocationList) int { return a.until.Compare(b.until) })
			all = append(all, fmt.Sprintf("renew the revocation list of %q: that CA's clients can connect only from %s to %s",
				l.issuer, l.from.UTC().Format(time.RFC3339), l.until.UTC().Format(time.RFC3339)))
		}
	}
	return all
}

// missingRevocationLists warns about each listener that admits the certificates which another listener's list revokes.
func missingRevocationLists(c configs.Config, listeners []plugins.Listener) (warnings []string) {
	hasList := map[string]bool{} // by CA file
	for _, l := range listeners {
		if auth := c.ClientAuth(l.Name); auth.CRLFile != "" {
			hasList[auth.CAFile] = true
		}
	}
	for _, l := range listeners {
		if auth := c.ClientAuth(l.Name); l.TLS && hasList[auth.CAFile] && auth.CRLFile == "" {
			warnings = append(warnings, fmt.Sprintf("the listener %s admits revoked certificates; "+
				"set listeners.%[1]s.client_crl_file", l.Name))
		}
	}
	return warnings
}
