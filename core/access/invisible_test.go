package access

import (
	"fmt"
	"strings"
	"testing"
	"unicode"
)

// Each line must either be refused with the character's number, or have its visible meaning.
func TestInvisibleCharactersCannotVoidARule(t *testing.T) {
	characters := []rune("\t\v\f\r\x1b\x7f\u0085\u034f\u115f\u2800\u3164\ufe0f\uffa0\U000e0100")
	for r := rune(unicode.MaxASCII); r <= unicode.MaxRune; r++ {
		if unicode.In(r, unicode.Z, unicode.Cf) && !unicode.Is(unicode.Prepended_Concatenation_Mark, r) {
			characters = append(characters, r)
		}
	}
	const rest = "\ntopic all #\nqueue all *\n"
	for _, r := range characters {
		for _, text := range []string{
			"user ann\ntopic deny_pay\nqueue deny pay", "user ann\ntopic deny pay\nqueue deny_pay",
			"user ann\ntopic_deny pay\nqueue deny pay", "user ann\n_topic deny pay\nqueue deny pay",
			"user ann\ntopic deny _pay\nqueue deny _pay", "user ann\ntopic deny pay_\nqueue deny pay_",
			"user ann\ntopic deny p_ay\nqueue deny pay", "user ann\ntopic deny pay\nqueue deny p_ay",
			"pattern deny_pay\nuser ann\nqueue deny pay", "user_ann\ntopic deny pay\nqueue deny pay",
			"user ann_\ntopic deny pay\nqueue deny pay", "group g\nmember a_nn\ntopic deny pay\nqueue deny pay",
		} {
			text = strings.ReplaceAll(text, "_", string(r)) + "\nuser *" + rest
			p, err := Parse(strings.NewReader(text))
			if err != nil {
				if !strings.Contains(err.Error(), fmt.Sprintf("%U", r)) {
					t.Errorf("%q: the error does not name the character: %v", text, err)
				}
			} else if rights := p.Of("ann", ""); rights.Topic(Read, "pay") || rights.Queue(Read, "pay") {
				t.Errorf("%q is accepted, but does not deny", text)
			}
		}
	}
}

func TestCommentCannotHideTheNextLine(t *testing.T) {
	_, err := Parse(strings.NewReader("# salaries\u2028topic deny pay"))
	if err == nil || !strings.Contains(err.Error(), "line 1") || !strings.Contains(err.Error(), "line separator") {
		t.Errorf("got %v, want an error that names the line and the character", err)
	}
	parse(t, "# a\u00a0comment\twith\u200b anything\u2028\n")
}

func TestScriptsKeepTheirJoinersAndSpaces(t *testing.T) {
	for _, name := range []string{"می\u200cشود", "👩\u200d💻", "❤\ufe0f\u200d🔥", "山田\u3000太郎"} {
		if p := parse(t, "user "+name+"\ntopic read "+name); !p.Of(name, "").Topic(Read, name) {
			t.Errorf("the rule for %q has no effect", name)
		}
	}
}

func TestStoredRuleWithInvisibleCharacterStays(t *testing.T) {
	old := &Section{Rules: []string{"topic deny\u00a0pay"}}
	if _, _, err := new(Policy).With(map[string]*Section{"user:ann": old}); err != nil {
		t.Errorf("the stored rule does not load: %v", err)
	}
	next := &Section{Rules: []string{old.Rules[0], "topic read a"}}
	if err := next.CheckChange("user:ann", old); err != nil {
		t.Errorf("the stored rule prevents a change: %v", err)
	}
	for _, rule := range []string{old.Rules[0], "topic\u00a0deny pay"} {
		err := (&Section{Rules: []string{rule}}).CheckChange("user:ann", nil)
		if err == nil || !strings.Contains(err.Error(), "a no-break space (U+00A0)") {
			t.Errorf("new rule %q: got %v, want an error that names the character", rule, err)
		}
	}
}
