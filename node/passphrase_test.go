package node_test

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
)

func TestKeyWithAPassphraseIsNamedAsTheCause(t *testing.T) {
	ca := newAuthority(t, "ca")
	der, err := x509.MarshalECPrivateKey(ca.key)
	noError(t, err)
	//lint:ignore SA1019 users still have such keys
	legacy, err := x509.EncryptPEMBlock(rand.Reader, "EC PRIVATE KEY", der, []byte("secret"), x509.PEMCipherAES256)
	noError(t, err)
	dir := t.TempDir()
	cert := replaceFile(t, filepath.Join(dir, "cert"), ca.pem())
	for _, block := range []*pem.Block{legacy, {Type: "ENCRYPTED PRIVATE KEY", Bytes: legacy.Bytes}} {
		key := replaceFile(t, filepath.Join(dir, "key"), pem.EncodeToMemory(block))
		for name, settings := range map[string]string{
			"listeners": "tls: {cert_file: " + cert + ", key_file: " + key + "}",
			"bridge": "bridge: {site: a, remotes: [{name: b, urls: ['mqtts://127.0.0.1'], cert_file: " + cert +
				", key_file: " + key + ", links: [{name: c, direction: out, topic: t}]}]}",
			"otel":       "otel: {endpoint: 'https://127.0.0.1', cert_file: " + cert + ", key_file: " + key + "}",
			"PostgreSQL": "cluster: {database_url: 'postgres://u@127.0.0.1/d?sslmode=require&sslcert=" + cert + "&sslkey=" + key + "'}",
			"MySQL":      "cluster: {database_url: 'mysql://u@127.0.0.1/d?ssl-cert=" + cert + "&ssl-key=" + key + "'}",
		} {
			t.Run(block.Type+"/"+name, func(t *testing.T) {
				list := broker.Standard()
				file := replaceFile(t, filepath.Join(dir, "broker.yaml"), []byte(settings))
				loaded, err := configs.Load(configs.Sources{File: file}, pluginhost.Sections(list)...)
				noError(t, err)
				_, err = node.CheckFiles(loaded.Config, list)
				wantError(t, err, "encrypted with a passphrase")
			})
		}
	}
}
