package elastic

import (
	"slices"
	"testing"
)

func TestNewcomersBorrowOnTheirOwnHost(t *testing.T) {
	current := status{Steps: 9, WasShared: true}
	behind := status{Steps: 8, WasShared: true}
	var newcomer status

	all := []status{behind, current, current, newcomer, newcomer, current, newcomer}
	hosts := []string{"a", "a", "a", "a", "b", "", ""}
	needs := []bool{true, false, false, true, true, false, true}
	want := []int{-1, -1, -1, 1, -1, -1, -1}

	if got := lendersOf(all, needs, hosts); !slices.Equal(got, want) {
		t.Errorf("the lenders are %v, want %v", got, want)
	}
}
