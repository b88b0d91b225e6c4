package filter

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
)

const plentyOfSteps = 1 << 30

func mustParse(t *testing.T, text string, body bool) *Policy {
	t.Helper()
	p, err := Parse(text, body)
	if err != nil || p == nil {
		t.Fatalf("Parse(%.200s) = %v, %v; want a policy", text, p, err)
	}
	return p
}

// checkBodies matches a policy against two lists of bodies, which are separated by "|".
func checkBodies(t *testing.T, policy, format, accepted, refused string) {
	t.Helper()
	p := mustParse(t, policy, true)
	for want, list := range map[bool]string{true: accepted, false: refused} {
		for value := range strings.SplitSeq(list, "|") {
			if body := fmt.Sprintf(format, value); p.Match(ParseBody([]byte(body)), new(plentyOfSteps)) != want {
				t.Errorf("policy %s, body %s: got %v, want %v", policy, body, !want, want)
			}
		}
	}
}

func TestOperators(t *testing.T) {
	for _, tc := range [][3]string{ // conditions, accepted values, refused values
		{`"a"`, `"a"|["b","a"]|[["a"]]`, `"A"|"ab"|""|null|[]|["b"]|{"a":"a"}`},
		{`"a","b"`, `"a"|"b"`, `"c"`},
		{`""`, `""`, `null|"a"`},
		{`5`, `5|5.0|0.5e1`, `"5"|6`},
		{`100.123456789`, `100.1234567|100.123456|[50,100.1234561]`, `100.123457|100.12345|-100.1234567`},
		{`1.000001`, `1.000001|1.0000019`, `1|1.0000009`},
		{`9007199254740990`, `9007199254740990`, `9007199254740991`},
		{`{"numeric":["=",-1.1234567]}`, `-1.123456|-1.1234569`, `-1.123457`},
		{`{"anything-but":1.1234567}`, `1.123457`, `1.1234561`},
		{`true`, `true`, `"true"|false|1`},
		{`null`, `null|[null]`, `"null"|""|0|false`},
		{`{"prefix":"ab"}`, `"ab"|"abc"`, `"a"|"cab"|"AB"|1`},
		{`{"suffix":".png"}`, `"a.png"|".png"`, `"a.png2"|"a.PNG"|null`},
		{`{"equals-ignore-case":"Été"}`, `"éTÉ"|"Été"`, `"ete"|"étés"`},
		{`{"wildcard":"a*c*"}`, `"ac"|"abbcd"|"a/b/c"`, `"ab"|"bac"|1`},
		{`{"wildcard":"a?"}`, `"a?"`, `"ab"`},
		{`{"anything-but":"a"}`, `"b"|1|["a","b"]`, `"a"|["a"]`},
		{`{"anything-but":[1,2]}`, `3|"1"`, `1|2.0|[1,2]`},
		{`{"anything-but":{"prefix":"a"}}`, `"ba"`, `"ab"`},
		{`{"anything-but":{"suffix":"a"}}`, `"ab"`, `"ba"`},
		{`{"anything-but":{"wildcard":"*a*"}}`, `"bb"`, `"bab"`},
		{`{"numeric":["=",3.015e2]}`, `301.5`, `301|"301.5"`},
		{`{"numeric":[">",0]}`, `1e-9|1e9`, `0|-1|true`},
		{`{"numeric":[">=",0]}`, `0|1`, `-1e-9`},
		{`{"numeric":["<",0]}`, `-1e-9`, `0|1`},
		{`{"numeric":["<=",0]}`, `0|-1`, `1e-9`},
		{`{"numeric":[">",0,"<=",5]}`, `0.1|5|[9,3]`, `0|5.1|[-1,9]`},
		{`{"cidr":"10.0.0.0/24"}`, `"10.0.0.0"|"10.0.0.255"`, `"10.0.1.0"|"10.0.0"|"::1"|10`},
		{`{"cidr":"2001:db8::/32"}`, `"2001:db8::1"`, `"2001:db9::1"|"10.0.0.1"`},
		{`{"exists":true}`, `"a"|0|false|[1]|["",1]`, `""|null|[null]|[]|{"a":1}`},
		{`{"exists":false}`, `[]|{"a":1}`, `""|0|[1]`},
		{`{"exists":false},"a"`, `"a"|[]`, `"b"`},
	} {
		policy := `{"k":[` + tc[0] + `]}`
		checkBodies(t, policy, `{"k":%s}`, tc[1], tc[2])
		if got := mustParse(t, policy, true).Match(ParseBody([]byte(`{"other":"a"}`)), new(plentyOfSteps)); got != strings.Contains(policy, `"exists":false`) {
			t.Errorf("policy %s: got %v for a missing key", policy, got)
		}
	}
}

func TestStructure(t *testing.T) {
	for _, tc := range [][3]string{ // policy, accepted bodies, refused bodies
		{`{"a":[1],"b":[2]}`, `{"a":1,"b":2,"c":3}`, `{"a":1}|{"a":1,"b":1}|{"b":2}`},
		{`{"a":[{"exists":false}]}`, `{"b":1}`, `text|[]|"a"|1|null||{`},
		{`{"a":{"b":[1]}}`, `{"a":{"b":1}}|{"a":[{"b":2},{"b":[1]}]}|{"a.b":1}`, `{"a":1}|{"b":1}|{"a":{"b":{"c":1}}}`},
		{`{"a.b":[1]}`, `{"a":{"b":1}}|{"a.b":1}|{"a":2,"a.b":1}|{"a":{"b":2},"a.b":1}|{"a":{"b":1},"a.b":2}`, `{"a":{"c":1}}|{"ab":1}`},
		{`{"a":{"b.c":[1]}}`, `{"a.b":{"c":1}}|{"a":[{"b.c":1}]}|{"a.b.c":1}`, `{"a.c":1}`},
		{`{"a":{"b":[1],"c":[2]}}`, `{"a":[{"b":1,"c":2}]}|{"a.b":1,"a.c":2}`, `{"a":[{"b":1},{"c":2}]}`},
		{`{"a":{"b":[{"exists":false}]}}`, `{"c":1}|{"a":{"c":1}}|{"a":1}`, `{"a":{"b":1}}`},
		{`{"$or":[{"a":[1]},{"b":[2]}]}`, `{"a":1}|{"a":2,"b":2}`, `{"a":2,"b":1}|{"c":1}`},
		{`{"c":[3],"$or":[{"a":[1]},{"b":[2]}]}`, `{"c":3,"b":2}`, `{"c":3}|{"a":1}`},
		{`{"$or":[{"a":[1]},{"b":[2],"$or":[{"c":[3]},{"d":[4]}]}]}`, `{"a":1}|{"b":2,"d":4}`, `{"b":2}|{"c":3}`},
		{`{"n":{"$or":[{"a":[1]},{"b":[2]}]}}`, `{"n":{"b":2}}`, `{"b":2}|{"n":{"b":1}}`},
		{`{"$or":["a","b"]}`, `{"$or":"a"}`, `{"a":"a"}`},
		{`{"$or":[{"prefix":"a"},{"suffix":"b"}]}`, `{"$or":"ax"}`, `{"prefix":"a"}`},
	} {
		checkBodies(t, tc[0], "%s", tc[1], tc[2])
	}
}

func TestAttributeTypes(t *testing.T) {
	for _, tc := range []struct {
		conditions, dataType, value string
		want                        bool
	}{
		{`"5"`, "String", "5", true},
		{`5`, "String", "5", false},
		{`"a"`, "String.custom", "a", true},
		{`"a"`, "", "a", true}, // other protocols have no types
		{`5`, "Number", "5.0", true},
		{`{"numeric":[">",4]}`, "Number.int", "5", true},
		{`{"exists":true}`, "Number", "five", false},
		{`"b"`, "String.Array", `["a","b"]`, true},
		{`{"numeric":["<",2]}`, "String.Array", `["a",1]`, true},
		{`"b"`, "String", `["a","b"]`, false},
		{`"b"`, "String.Array", `b`, false},
		{`"a"`, "Binary", "a", false},
	} {
		d := new(Document)
		d.AddAttribute("a.b", tc.dataType, []byte(tc.value)) // a dot is part of an attribute's name
		if got := mustParse(t, `{"a.b":[`+tc.conditions+`]}`, false).Match(d, new(plentyOfSteps)); got != tc.want {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}

// ones returns a list of n conditions.
func ones(n int) string { return "[1" + strings.Repeat(",1", n-1) + "]" }

func TestInvalidPolicies(t *testing.T) {
	policies := []string{`{`, `[]`, `"a"`, `{"a":"b"}`, `{"a":null}`, `{"a":{}}`, `{"a":[]}`, `{"$or":[{"a":[1]}]}`, `{"$or":[{"a":[1]},{"b":2}]}`}
	for _, condition := range []string{
		`[1]`, `{}`, `{"prefix":"a","suffix":"b"}`, `{"unknown":1}`, `{"prefix":1}`, `{"suffix":["a"]}`, `{"equals-ignore-case":null}`,
		`{"exists":"true"}`, `{"wildcard":"a**"}`, `{"wildcard":"*a*b*c*"}`,
		`{"cidr":1}`, `{"cidr":"10.0.0.0"}`, `{"cidr":"10.0.0.0/x"}`, `{"cidr":"10.0.0/8"}`, `{"cidr":"10.0.0.0/33"}`,
		`{"anything-but":[]}`, `{"anything-but":null}`, `{"anything-but":[[1]]}`, `{"anything-but":{"exists":true}}`, `{"anything-but":{"prefix":1}}`,
		`{"numeric":1}`, `{"numeric":[]}`, `{"numeric":[1]}`, `{"numeric":[">"]}`, `{"numeric":["!=",1]}`, `{"numeric":["=","1"]}`,
		`{"numeric":["<",1,">",0]}`, `{"numeric":["=",1,"<",2]}`, `{"numeric":[">",1,">",2]}`, `{"numeric":[">",1,2]}`, `{"numeric":[">",1,"<"]}`,
		`{"numeric":[">",1,"<",1]}`, `{"numeric":[">",1,"<",3,"<",2]}`,
	} {
		policies = append(policies, `{"k":[`+condition+`]}`)
	}
	for _, text := range policies {
		if _, err := Parse(text, true); !errors.As(err, new(SyntaxError)) {
			t.Errorf("Parse(%s) returned %v, want a SyntaxError", text, err)
		}
	}
	if _, err := Parse(`{"a":{"b":[1]}}`, false); !errors.Is(err, ErrNested) {
		t.Errorf("nested keys for attributes: got %v, want ErrNested", err)
	}
	for _, text := range []string{"", "{}"} {
		if p, err := Parse(text, false); p != nil || err != nil || p.Cost() != 0 {
			t.Errorf("Parse(%q) = %v, %v; want no policy", text, p, err)
		}
	}
}

func TestLimits(t *testing.T) {
	nested := func(n int) string { return strings.Repeat(`{"a":`, n) + "[1]" + strings.Repeat("}", n) }
	sized := func(n int) string { return `{"a":["` + strings.Repeat("x", n-10) + `"]}` }
	for name, tc := range map[string][2]string{ // at the limit, and over it
		"keys":         {`{"a":[1],"b":[1],"c":[1],"d":[1],"e":[1]}`, `{"a":[1],"b":[1],"c":[1],"d":[1],"e":[1],"f":[1]}`},
		"values":       {`{"a":` + ones(150) + `}`, `{"a":` + ones(151) + `}`},
		"product":      {`{"a":` + ones(15) + `,"b":` + ones(10) + `}`, `{"a":` + ones(15) + `,"b":` + ones(11) + `}`},
		"level":        {`{"a":{"b":` + ones(75) + `}}`, `{"a":{"b":` + ones(76) + `}}`},
		"alternatives": {`{"$or":[{"a":` + ones(75) + `},{"b":` + ones(75) + `}]}`, `{"$or":[{"a":` + ones(75) + `},{"b":` + ones(76) + `}]}`},
		"depth":        {nested(maxDepth), nested(maxDepth + 1)},
		"size":         {sized(MaxBytes), sized(MaxBytes + 1)},
	} {
		mustParse(t, tc[0], true)
		if _, err := Parse(tc[1], true); err == nil {
			t.Errorf("%s: a policy over the limit was accepted", name)
		}
	}
}

func TestMatchStopsWhenItRunsOutOfSteps(t *testing.T) {
	long := `"` + strings.Repeat("x", 64<<10) + `"`
	for _, tc := range [][2]string{
		{`{"a":[{"prefix":"y"}]}`, `{"a":` + names("x", 10_000) + `}`},
		{`{"a":{"b":[2]}}`, `{"a":[{}` + strings.Repeat(",{}", 10_000) + `]}`},
		{`{"a":[{"wildcard":"*y*"}]}`, `{"a":` + long + `}`},
		{`{"a":[{"anything-but":{"wildcard":"*y*"}}]}`, `{"a":` + long + `}`},
		{`{"a":[{"equals-ignore-case":"y"}]}`, `{"a":` + long + `}`},
	} {
		p := mustParse(t, tc[0], true)
		steps := p.Cost()
		p.Match(ParseBody([]byte(`{"a":{"b":1},"c":"x"}`)), &steps)
		if steps < 0 {
			t.Errorf("%s: a small body needed %d steps more than Cost", tc[0], -steps)
		}
		steps = p.Cost() + 100
		p.Match(ParseBody([]byte(tc[1])), &steps)
		if steps >= 0 || steps < -len(long)/searchBytesPerStep-10 {
			t.Errorf("%s: %d steps are left, want Match to stop at the first condition that exceeds them", tc[0], steps)
		}
	}
}

// FuzzMatch checks that the steps that a match reports are enough to repeat it, and that one step less is reported as too few.
func FuzzMatch(f *testing.F) {
	f.Add(`{"a":[1,"b",null,{"prefix":"c"},{"numeric":[">",0,"<",5]}]}`, `{"a":[7,"cd"]}`)
	f.Add(`{"$or":[{"a.b":[{"exists":false}]},{"c":{"d":[{"anything-but":{"wildcard":"*x"}}]}}]}`, `{"a":1,"a.b":2,"c.d":["x",{}]}`)
	f.Add(`{"ip":[{"cidr":"10.0.0.0/8"},{"anything-but":[1,"a"]}]}`, `{"ip":"10.1.2.3"}`)
	f.Fuzz(func(t *testing.T, policy, text string) {
		attributes := new(Document)
		attributes.AddAttribute("a", "String.Array", []byte(text))
		attributes.AddAttribute("b", "Number", []byte(text))
		for body, d := range map[bool]*Document{true: ParseBody([]byte(text)), false: attributes} {
			p, err := Parse(policy, body)
			if err != nil && !errors.Is(err, ErrNested) && !errors.As(err, new(SyntaxError)) {
				t.Fatalf("Parse returned the undocumented error %v", err)
			}
			if p == nil {
				continue
			}
			left := plentyOfSteps
			want := p.Match(d, &left)
			exact, short := plentyOfSteps-left, plentyOfSteps-left-1
			if got := p.Match(d, &exact); got != want || exact != 0 {
				t.Fatalf("with exactly enough steps, Match = %v and leaves %d; want %v and 0", got, exact, want)
			}
			p.Match(d, &short)
			if short >= 0 {
				t.Fatalf("with one step too few, Match leaves %d", short)
			}
		}
	})
}

// names returns an array of n different strings.
func names(prefix string, n int) string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf(`"%s%d"`, prefix, i)
	}
	return "[" + strings.Join(list, ",") + "]"
}

func TestWorkForExactValuesDoesNotGrowWithTheArray(t *testing.T) {
	p := mustParse(t, `{"a":`+names("w", 150)+`}`, true)
	steps := p.Cost() + 150*lookupSteps
	if !p.Match(ParseBody([]byte(`{"a":[`+names("x", 20_000)+`,"w99"]}`)), &steps) {
		t.Errorf("no match, with %d steps left", steps)
	}
}

// FuzzParseBody checks that a policy finds every value that package json finds.
func FuzzParseBody(f *testing.F) {
	f.Add(` {"a" : [1, [true, null], "\u00e9\"", -2.5e3], "b":{"c.d":"x"}, "b.e":1, "z":1, "z":false}`)
	f.Add("{\"a\":\"\xff\",\"\":[{\"\":0}]}")
	f.Fuzz(func(t *testing.T, body string) {
		var root map[string]any
		d := ParseBody([]byte(body))
		if json.Unmarshal([]byte(body), &root) != nil || root == nil {
			return
		}
		var visit func(path []string, v any)
		visit = func(path []string, v any) {
			switch v := v.(type) {
			case map[string]any:
				for name, child := range v {
					visit(append(path, name), child)
				}
			case []any:
				for _, child := range v {
					visit(path, child)
				}
			default:
				key := strings.Join(path, ".")
				policy, _ := json.Marshal(map[string][]any{key: {v}})
				if p, err := Parse(string(policy), true); err == nil && strings.Count(key, ".") < maxDepth && !p.Match(d, new(plentyOfSteps)) {
					t.Errorf("the policy %s does not match", policy)
				}
			}
		}
		visit(nil, root)
	})
}
