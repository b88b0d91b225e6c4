package mysql

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestAddressOmitsThePassword(t *testing.T) {
	for url, want := range map[string]string{
		"mysql://u:secret@a:1,b,[::1]:2/db":                   "a:1,b:3306,[::1]:2/db",
		"mysql://u:secret%40@a/db?ssl-mode=required":          "a:3306/db",
		"mysql://u:1/secret@a/db":                             "",
		"mysql://u:x@secret@a/db":                             "",
		"mysql://u:secret/db":                                 "",
		"mysql://u@a:secret/db":                               "",
		"mysql://u:secret@a":                                  "",
		"mysql://u:secret@a,/db":                              "",
		"mysql://u:secret%zz@a/db":                            "",
		"mysql://u@a/db&password=secret":                      "",
		"mysql://u@a/db?password=secret":                      "",
		"mysql://u@a/db?ssl-mode=secret":                      "",
		"mysql://u@a/db?ssl-ca=/ca?password=secret":           "",
		"mysql://u@a/db?ssl-cert=secret":                      "",
		"mysql://u@a/db?connect-timeout=secret":               "",
		"mysql://u@a/db?ssl-mode=VERIFY_CA":                   "",
		"mysql://u@a/db?ssl-mode=DISABLED&ssl-ca=ca":          "",
		"mysql://u@a/db?ssl-mode=DISABLED&ssl-mode=VERIFY_CA": "",
	} {
		got, err := Driver{}.Address(url)
		if got != want || (err != nil) != (want == "") || strings.Contains(fmt.Sprint(err), "secret") {
			t.Errorf("Address(%q) = %q, %v, want %q", url, got, err, want)
		}
	}
}

func TestOnlyLoopbackIsUnencryptedByDefault(t *testing.T) {
	hosts, err := parseURL("mysql://u@localhost,127.0.0.2,[::1],db,10.0.0.1/db")
	if err != nil {
		t.Fatal(err)
	}
	for i, h := range hosts {
		if verified := h.TLS != nil && !h.TLS.InsecureSkipVerify && !h.AllowFallbackToPlaintext; verified != (i >= 3) {
			t.Errorf("%s: verified TLS is %v", h.Addr, verified)
		}
	}
}

func TestRefusalsNameTheSetting(t *testing.T) {
	safe := map[string]string{"version": "8.0.36", "innodb_flush_log_at_trx_commit": "1", "log_bin": "ON", "sync_binlog": "1"}
	for settings, want := range map[string]string{
		"version=11.4.2-MariaDB-log wsrep_on=OFF":           "accepted",
		"log_bin=OFF sync_binlog=0 binlog_format=STATEMENT": "accepted",
		"group_replication_single_primary_mode=ON":          "accepted",
		"sync_binlog=0 read_only=ON":                        "skipped",
		"innodb_read_only=ON":                               "skipped",
		"version=5.7.44":                                    "refused",
		"version=10.6.18-MariaDB":                           "refused",
		"innodb_flush_log_at_trx_commit=2":                  "refused",
		"sync_binlog=100":                                   "refused",
		"binlog_format=STATEMENT":                           "refused",
		"wsrep_on=ON":                                       "refused",
		"group_replication_single_primary_mode=OFF":         "refused",
	} {
		v, last := maps.Clone(safe), ""
		for last = range strings.FieldsSeq(settings) {
			name, value, _ := strings.Cut(last, "=")
			v[name] = value
		}
		err := checkSettings(v)
		if (err == nil) != (want == "accepted") || (Driver{}).Permanent(err) != (want == "refused") || err != nil && !strings.Contains(err.Error(), last) {
			t.Errorf("%s: got error %v, want the server to be %s", settings, err, want)
		}
	}
}

func FuzzDecodeGroups(f *testing.F) {
	f.Add(encodeGroup([][]byte{[]byte("first"), {}, make([]byte, 200)}))
	f.Add([]byte{5, 'x'})
	f.Fuzz(func(t *testing.T, data []byte) {
		records, _ := decodeGroups(data)
		records = append(records, data)
		if again, err := decodeGroups(encodeGroup(records)); err != nil || !slices.EqualFunc(again, records, bytes.Equal) {
			t.Fatalf("records %q were decoded as %q, %v", records, again, err)
		}
	})
}
