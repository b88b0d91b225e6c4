package frontends

import (
	"crypto/x509"
	"encoding/asn1"
	"net"

	"github.com/leasemq/broker/plugins"
)

// commonName identifies the CN attribute of a certificate's subject.
var commonName = asn1.ObjectIdentifier{2, 5, 4, 3}

// Credentials returns what a frontend passes to Host.Auth for a client that has sent the given user name and password,
// which may be empty. It applies the settings of the client's listener. The caller adds the protocol and the client ID.
//
// Call it after the first read, which completes the TLS handshake.
func Credentials(c net.Conn, user, password string) plugins.Credentials {
	login := plugins.Credentials{Cert: PeerCertificate(c), Remote: c.RemoteAddr()}
	if accepted := Accepted(c); accepted != nil {
		if name, ok := accepted.CertificateUser(); ok {
			login.CertUser = name
			login.RequireLogin = true // refuses a certificate without a name
			return login
		}
		login.AllowAnonymous = accepted.AllowsAnonymous()
		login.RequireLogin = accepted.RequiresLogin()
		login.TrustName = accepted.TrustsNames()
	}
	login.User = user
	login.Password = password
	return login
}

// AllowsAnonymous reports whether c's listener admits clients without credentials, even if the broker checks logins.
func (c *Conn) AllowsAnonymous() bool {
	return c.listener.limits.AllowAnonymous && !c.AnonymousRevoked()
}

// RequiresLogin reports whether c's listener refuses clients without credentials, even if the broker checks no logins.
func (c *Conn) RequiresLogin() bool { return c.listener.limits.RequireLogin || c.AnonymousRevoked() }

// AnonymousRevoked reports whether c's listener has stopped admitting clients without credentials since it was opened. Those
// that it has admitted must be disconnected.
func (c *Conn) AnonymousRevoked() bool {
	revoked := c.listener.limits.AnonymousRevoked
	return revoked != nil && revoked()
}

// TrustsNames reports whether c's listener takes a client for the user that it names, while the broker checks no passwords.
func (c *Conn) TrustsNames() bool { return c.listener.limits.TrustNames }

// CertificateUser reports whether the client has presented a certificate that its listener treats as a login. If so, the
// client's other credentials do not count, and name is the certificate's first common name. A client whose name is empty
// must be refused.
func (c *Conn) CertificateUser() (name string, ok bool) {
	if !c.listener.limits.CertificateLogin {
		return "", false
	}
	cert := PeerCertificate(c)
	if cert == nil {
		return "", false
	}
	return CommonName(cert), true
}

// CommonName returns the first common name of a certificate's subject, as Mosquitto does, or "" if there is none.
// Subject.CommonName holds the last one.
func CommonName(cert *x509.Certificate) string {
	for _, attribute := range cert.Subject.Names {
		if attribute.Type.Equal(commonName) {
			name, _ := attribute.Value.(string)
			return name
		}
	}
	return ""
}
