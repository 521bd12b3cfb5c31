package runs

import (
	"slices"
	"testing"
)

func TestTicketNamesManyHosts(t *testing.T) {
	got := byHost([]string{"a:1", "a:2", "a:3", "b:1", "[fe80::1]:1", "b:2"})
	if want := []string{"a:1", "b:1", "[fe80::1]:1", "a:2", "a:3", "b:2"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
