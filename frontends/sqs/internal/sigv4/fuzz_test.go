package sigv4

import (
	"bytes"
	"testing"
)

// FuzzAuthorization parses an arbitrary Authorization header. If that succeeds, it builds a new header from the parsed
// parts. Parsing the new header must give the same parts.
func FuzzAuthorization(f *testing.F) {
	for _, s := range []string{
		"", "AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 Credential=", "Basic eDp5", "AWS4-HMAC-SHA256 ,,,===",
		"AWS4-HMAC-SHA256 Credential=" + suiteID + "/" + suiteScope + ", SignedHeaders=host;x-amz-date, Signature=00",
		"  AWS4-HMAC-SHA256   Signature=00,SignedHeaders=host,Credential=a/b/c/d/e  ",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, sent []byte) {
		a, err := parseAuthorization(sent)
		if err != nil {
			if kindOf(t, err) != Incomplete {
				t.Errorf("parseAuthorization returned error kind %d, want Incomplete", kindOf(t, err))
			}
			return
		}
		again := bytes.Join([][]byte{
			[]byte(Algorithm + " Credential="), a.credential, []byte(", SignedHeaders="), a.signed, []byte(", Signature="), a.signature,
		}, nil)
		b, err := parseAuthorization(again)
		if err != nil || !bytes.Equal(a.credential, b.credential) || !bytes.Equal(a.signed, b.signed) || !bytes.Equal(a.signature, b.signature) {
			t.Errorf("header %q parsed as %q, but its reformatted form parsed as %q, error %v; want the same result", sent, a, b, err)
		}
	})
}

// FuzzRequest checks that the verifier never panics and never accepts a forged request.
func FuzzRequest(f *testing.F) {
	for _, v := range vectors()[:4] {
		f.Add(v.path, v.query, "AWS4-HMAC-SHA256 Credential="+suiteID+"/"+suiteScope+", SignedHeaders=host;x-amz-date, Signature="+v.inHeader, suiteStamp)
		f.Add(v.path, string(v.presigned().Query), "", "")
	}
	verifier, err := New(Options{Secrets: map[string]string{suiteID: "another secret"}, Service: "service", Covered: []string{"x-amz-target"}})
	if err != nil {
		f.Fatal(err)
	}
	var c Claim
	f.Fuzz(func(t *testing.T, path, query, authorization, date string) {
		h := header{suiteHost}
		if authorization != "" {
			h = append(h, "Authorization:"+authorization, "X-Amz-Date:"+date)
		}
		r := Request{Method: []byte("GET"), Path: []byte(path), Query: []byte(query), Header: h}
		err := verifier.Open(&c, r, suiteTime())
		if err == nil {
			_, err = verifier.Verify(&c, nil)
		}
		if kindOf(t, err) == 0 {
			t.Error("the verifier accepted a request that was not signed with its secret")
		}
	})
}
