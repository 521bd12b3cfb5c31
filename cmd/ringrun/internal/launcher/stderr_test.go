package launcher

import (
	"strings"
	"testing"
)

// TestStderrReason checks which line of a failed worker is quoted. A star marks it; without one, none is.
func TestStderrReason(t *testing.T) {
	const options = "  -epochs int\n    \terror: the help of a flag\n"
	const stack = "main.main()\n\t/src/main.go:12 +0x1d\nruntime.goexit\n\t/go/asm_amd64.s:1700\n"

	for name, output := range map[string]string{
		"plain":      "loading\n*no such file\n\n",
		"flag":       "*flag provided but not defined: -epoch\nUsage of ./p:\n" + options,
		"no heading": "*invalid value \"x\" for flag -epochs: parse error\n" + options,
		"title":      "p trains a model.\nusage: p [options]\n" + options + "Report bugs to us.",
		"only usage": "Usage of p:\n" + options,
		"log last":   "Usage of p:\n" + options + "*2026/01/02 03:04:05 -data is required",
		"pflag":      "Usage of p:\n      --epochs int   passes\n*unknown flag: --epoch",
		"cobra":      "*Error: unknown flag: --epoch\nUsage:\n  p [flags]\n\nFlags:\n  -h, --help   help for p\n",
		"cobra hint": "*Error: unknown command \"x\" for \"p\"\nRun 'p --help' for usage.",
		"argparse":   "usage: t.py [-h]\n            [--epochs N]\n*t.py fit: error: unrecognized arguments: --epoc",
		"traceback":  "Traceback (most recent call last):\n  File \"t.py\", line 1\n*KeyError: 'x'",
		"panic":      "*panic: nil map\n[signal SIGSEGV]\n\ngoroutine 1 [running]:\n" + stack + "exit status 2",
		"stack":      "*shapes differ\n" + stack,
	} {
		var reason stderrReason
		want := "it printed its usage"
		for line := range strings.SplitSeq(output, "\n") {
			line, marked := strings.CutPrefix(line, "*")
			if marked {
				want = line
			}
			reason.add(line)
		}

		if got := reason.String(); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
