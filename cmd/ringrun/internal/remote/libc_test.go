package remote

import "testing"

func TestWhatAHostLacks(t *testing.T) {
	const loader = "/lib64/ld-linux-x86-64.so.2"
	for _, tt := range []struct{ loaders, libc, want string }{
		{loader, "glibc 2.34", ""},
		{"/lib/ld-linux.so.2 " + loader, "ldd (Ubuntu GLIBC 2.39-0ubuntu8) 2.39", ""},
		{loader, "glibc 2.4", "needs glibc 2.34 or later"},
		{"/lib/ld-musl-x86_64.so.1", "", "needs the loader " + loader},
	} {
		host := parseLibc(map[string]string{"loaders": tt.loaders, "libc": tt.libc})
		if got := host.lacks(loader, "2.34"); got != tt.want {
			t.Errorf("%s with %s: %q, want %q", tt.libc, tt.loaders, got, tt.want)
		}
		if got := host.lacks("", ""); got != "" {
			t.Errorf("%s with %s: a static executable %s", tt.libc, tt.loaders, got)
		}
	}
}
