package configs_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestPlaceholderIsRefusedAsASecret(t *testing.T) {
	check := func(s configs.Sources) string { return fmt.Sprint(load(t, s).Check(frontends)) }
	inEnvironment := func(secret string) configs.Sources {
		return configs.Sources{Environ: []string{fmt.Sprintf("BROKER_SQS_ACCESS_KEYS=[{id: a, secret: %q}]", secret)}}
	}
	for _, placeholder := range []string{
		"${MQ_PASSWORD}", "${pw}", "${PW:-guest}", "${env:PW}", "$MQ_PASSWORD", "$PASSWORD", "$(MQ_PASSWORD)",
		"$(cat /run/pw)", "%MQ_PASSWORD%", "$env:PW", "{{ .Values.password }}", "${{ secrets.PW }}", "<%= pw %>",
		"<your-password>", "postgres://mq:${pw}@db/mq", "Authorization=Bearer $API_TOKEN", "prod-${SUFFIX}",
		"$PW", "$MQPWD", "$mq_pw",
	} {
		got := check(inEnvironment(placeholder))
		if !strings.Contains(got, "use secret_file") || !strings.Contains(got, "variable BROKER_SQS_ACCESS_KEYS") {
			t.Errorf("%s: got %s, want an error that names the alternatives", placeholder, got)
		}
	}
	for _, password := range []string{
		"pa$$word", "$ecret", "$ECRET123", "$uper_man", "a${b", "x$(y)z", "100%sure%", "%2F%2F", "{abc}", "<k3y>",
		"$2y$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy", "$argon2id$v=19$m=64,t=1,p=1$c2FsdA$a2V5",
	} {
		if got := check(inEnvironment(password)); got != "<nil>" {
			t.Errorf("%s: %s", password, got)
		}
	}
	literal := "sqs.access_keys=[{id: a, secret_file: " + write(t, "key", "${MQ_PASSWORD}") + "}]"
	if got := check(configs.Sources{Set: []string{literal}}); got != "<nil>" {
		t.Errorf("a secret in its own file: %s", got)
	}
}

func TestPathThatNeedsAShellIsRefused(t *testing.T) {
	for _, path := range []string{
		"~/data", "~", "~ann/data", "$HOME/data", "/srv/${NAME}", `%APPDATA%\data`,
		"/srv/$USER/data", "/srv/${NAME:-a}", "/srv/{{ name }}",
	} {
		for _, key := range []string{"storage.dir", "log.audit_file", "tls.key_file"} {
			wantLoadError(t, configs.Sources{Set: []string{key + "=" + path}}, "not expanded")
		}
	}
	wantLoadError(t, configs.Sources{File: write(t, "a.yaml", "sqs: {access_keys: [{id: a, secret_file: ~/key}]}")}, "not expanded")
	wantLoadError(t, configs.Sources{File: write(t, "a.yaml", `storage: {dir: "C:\temp"}`)}, "single quotes")
	for _, path := range []string{"./~/data", `C:\PROGRA~1\data`, `\\host\c$\data`} {
		load(t, configs.Sources{Set: []string{"storage.dir=" + path}})
	}
}

func TestSeveralSettingsInOneSetAreRefused(t *testing.T) {
	wantLoadError(t, configs.Sources{Set: []string{"storage.dir=data,log.level=debug"}}, "its own --set")
	load(t, configs.Sources{Set: []string{"storage.dir=a,b=c", "queues={a: {delay: 1s, tags: {b: c}}}"}})
}

func TestAnchorsAreNamedInErrors(t *testing.T) {
	for _, text := range []string{
		"queues:\n  a: &base\n    delay: 1s\n  b: *base\n",
		"queues:\n  a:\n    <<: {delay: 1s}\n",
		"queues: &all\n  a: {}\n",
		"storage: &s\n  dir: a\n",
		"sqs:\n  access_keys: &keys\n    - {id: a}\n",
	} {
		wantLoadError(t, configs.Sources{File: write(t, "a.yaml", text)}, "anchors, aliases and tags are not supported")
	}
}
