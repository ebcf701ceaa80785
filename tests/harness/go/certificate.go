package harness

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"time"
)

// A Certificate describes a certificate for 127.0.0.1 that is valid for both servers and clients.
type Certificate struct {
	// CommonName defaults to "test".
	CommonName   string
	Organization []string
	// RSA selects RSA 2048, the key type of kubeadm, instead of ECDSA P-256.
	RSA bool
	// Days until it expires; 0 means 365. It has been valid for a year.
	Days int
}

// Issue writes a certificate and its key into the cluster's directory. The first call creates the CA, in ca.pem.
func (c *Cluster) Issue(certificate Certificate, certFile, keyFile string) tls.Certificate {
	if c.ca == nil {
		template, key := Certificate{CommonName: "test CA", RSA: certificate.RSA, Days: 3650}.template()
		template.IsCA, template.KeyUsage = true, x509.KeyUsageCertSign
		c.ca = &tls.Certificate{Leaf: c.sign("ca.pem", template, template, key, key), PrivateKey: key}
	}
	template, key := certificate.template()
	template.KeyUsage, template.IPAddresses = x509.KeyUsageDigitalSignature, []net.IP{net.IPv4(127, 0, 0, 1)}
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	leaf := c.sign(certFile, template, c.ca.Leaf, key, c.ca.PrivateKey)
	c.writePEM(keyFile, "PRIVATE KEY", Must(x509.MarshalPKCS8PrivateKey(key)))
	return tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key}
}

func (c Certificate) template() (*x509.Certificate, crypto.Signer) {
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: cmp.Or(c.CommonName, "test"), Organization: c.Organization},
		NotBefore:             time.Now().AddDate(-1, 0, 0),
		NotAfter:              time.Now().AddDate(0, 0, cmp.Or(c.Days, 365)),
		BasicConstraintsValid: true,
	}
	if c.RSA {
		return template, Must(rsa.GenerateKey(rand.Reader, 2048))
	}
	return template, Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
}

func (c *Cluster) sign(file string, template, issuer *x509.Certificate, key crypto.Signer, issuerKey any) *x509.Certificate {
	der := Must(x509.CreateCertificate(rand.Reader, template, issuer, key.Public(), issuerKey))
	c.writePEM(file, "CERTIFICATE", der)
	return Must(x509.ParseCertificate(der))
}

func (c *Cluster) writePEM(file, kind string, der []byte) {
	noError(os.WriteFile(filepath.Join(c.Dir, file), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
}

// TLSConfig returns a client configuration that trusts the cluster's CA, and presents these certificates.
func (c *Cluster) TLSConfig(certificates ...tls.Certificate) *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(c.ca.Leaf)
	return &tls.Config{RootCAs: roots, Certificates: certificates}
}
