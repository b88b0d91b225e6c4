package cowmap

import (
	"maps"
	"math/rand/v2"
	"strconv"
	"testing"
)

func TestEveryVersionKeepsItsContents(t *testing.T) {
	seed := rand.Uint64()
	random := rand.New(rand.NewPCG(seed, 0))
	versions, models := []Map[int]{{}}, []map[string]*int{{}}
	for i := range 50 {
		changes, model := map[string]*int{}, maps.Clone(models[i])
		for range random.IntN(500) {
			changes[strconv.Itoa(random.IntN(3000))] = []*int{nil, new(i)}[random.IntN(2)]
		}
		maps.Copy(model, changes)
		maps.DeleteFunc(model, func(_ string, v *int) bool { return v == nil })
		versions, models = append(versions, versions[i].With(changes)), append(models, model)
	}
	for i, m := range versions {
		if m.Len() != len(models[i]) || !maps.Equal(maps.Collect(m.All()), models[i]) {
			t.Fatalf("seed %d: version %d has the wrong contents", seed, i)
		}
		for n := range 3000 {
			if key := strconv.Itoa(n); m.Get(key) != models[i][key] {
				t.Fatalf("seed %d: version %d has the wrong value for %s", seed, i, key)
			}
		}
	}
}
