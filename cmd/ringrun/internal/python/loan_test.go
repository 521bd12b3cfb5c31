package python

import "testing"

func FuzzParseLoan(f *testing.F) {
	const frozen, buffers, token = "a.b", "12345678", "0123456789abcdef"
	const whole = frozen + buffers + token
	for _, seed := range []string{whole, "", whole[:len(whole)-1], whole + "x", "a.c" + buffers + token} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, saved string) {
		gotBuffers, gotToken, ok := parseLoan([]byte(saved), frozen, len(buffers))
		fits := len(saved) == len(whole) && saved[:len(frozen)] == frozen
		if ok != fits || (ok && frozen+string(gotBuffers)+string(gotToken) != saved) {
			t.Errorf("%q has the buffers %q and the token %q; accepted: %t", saved, gotBuffers, gotToken, ok)
		}
	})
}
