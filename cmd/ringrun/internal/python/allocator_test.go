package python

import (
	"strings"
	"testing"
)

func TestAllocatorEnvKeepsTheUsersSettings(t *testing.T) {
	for given, want := range map[string]string{
		"":                         "GLIBC_TUNABLES=glibc.malloc.hugetlb=1",
		"glibc.malloc.arena_max=2": "GLIBC_TUNABLES=glibc.malloc.arena_max=2:glibc.malloc.hugetlb=1",
		"glibc.malloc.hugetlb=0":   "",
	} {
		if got := strings.Join(AllocatorEnv(given), " "); got != want {
			t.Errorf("AllocatorEnv(%q) = %q, want %q", given, got, want)
		}
	}
}
