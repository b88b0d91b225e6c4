package configs

import "testing"

func TestDocumentKeepsWhatHasNotChanged(t *testing.T) {
	for name, test := range map[string]struct{ text, want string }{
		"empty": {"", "\nnode:\n  name: a\nstorage:\n  dir: new\n"},
		"block style": {
			"# top\r\nstorage:\r\n    # where\r\n    dir: old\r\n    max_size: 1024MiB # kept\r\n\r\n# last\r\ndev: true",
			"# top\nstorage:\n    # where\n    dir: new\n    max_size: 1024MiB # kept\n\n# last\ndev: true\nnode:\n  name: a\n",
		},
		"flow section": {
			"storage: {\n  dir: old, max_size: 1GiB\n}\n# tokens\nadmin.tokens: [{name: n, secret: s}]\n",
			"storage:\n  dir: new\n  max_size: 1GiB\n# tokens\nadmin.tokens: [{name: n, secret: s}]\nnode:\n  name: a\n",
		},
		"JSON": {
			`{"admin": {"tokens": [{"name": "n", "secret": "a: b"}]}}`,
			"node:\n  name: a\nstorage:\n  dir: new\nadmin:\n  tokens: [{name: \"n\", secret: \"a: b\"}]\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			d, err := ParseDocument(name, test.text)
			if err != nil {
				t.Fatal(err)
			}
			c := d.Config()
			c.Node.Name = "a"
			c.Storage.Dir = "new"
			if got, err := d.Format(c); err != nil || got != test.want {
				t.Errorf("got error %v and\n%s\nwant\n%s", err, got, test.want)
			}
		})
	}
}
