package postgres

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCertificateFileThatTheDriverWouldMisreadIsRefused(t *testing.T) {
	const block = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	files := map[string]string{
		"mark in a bundle": block + "\ufeff" + block,
		"UTF-16":           "\xff\xfe" + strings.Join(strings.Split(block, ""), "\x00") + "\x00",
	}
	for name, text := range files {
		path := filepath.Join(t.TempDir(), "ca.pem")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, parameter := range []string{"sslrootcert", "sslcert", "sslkey"} {
			_, err := Driver{}.Address("postgres://db.example.com/mq?" + parameter + "=" + path)
			if err == nil || !strings.Contains(err.Error(), "byte order mark") {
				t.Errorf("%s, %s: got the error %v, want one that names the byte order mark", name, parameter, err)
			}
		}
	}
}
