package seeds

import (
	"slices"
	"testing"
)

func TestAll(t *testing.T) {
	defer func(o uint64, m int) { *one, *many = o, m }(*one, *many)
	usual := []uint64{1, 2, 3}
	if testing.Short() {
		usual = usual[:1]
	}
	for _, tt := range []struct {
		one  uint64
		many int
		want []uint64
	}{{0, 0, usual}, {0, 2, []uint64{1, 2}}, {17, 0, []uint64{17}}} {
		*one, *many = tt.one, tt.many
		if got := All(3); !slices.Equal(got, tt.want) {
			t.Errorf("-seed %d -seeds %d: %v, want %v", tt.one, tt.many, got, tt.want)
		}
	}
}

func TestCommand(t *testing.T) {
	const want = "go test ./ring/ringtest/seeds -run '^TestCommand$' -v -seed 17"
	if got := command(t.Name()+"/seed=17", 17); got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
