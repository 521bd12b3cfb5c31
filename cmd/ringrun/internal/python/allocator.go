package python

import "strings"

// AllocatorEnv returns the variable that makes glibc's malloc ask for huge pages, or nothing if the user has decided that.
// tunables is the GLIBC_TUNABLES that the script would have otherwise.
//
// A script frees its gradients and activations in every step, and malloc returns the large ones to the system. Getting
// them back in pages of 4 KiB can take a third of the step. A glibc before 2.35 ignores the setting.
func AllocatorEnv(tunables string) []string {
	const name = "glibc.malloc.hugetlb="
	if strings.Contains(tunables, name) {
		return nil
	}
	if tunables != "" {
		tunables += ":"
	}
	return []string{"GLIBC_TUNABLES=" + tunables + name + "1"}
}
