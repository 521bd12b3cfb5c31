package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestARMAndX86 trains with one peer of each architecture, the former under qemu. The peers stop if their weights differ,
// and the result must have the bits of an undisturbed run of two x86 peers. After a kill it may round differently, since the
// survivor computes all rows of that pass.
func TestARMAndX86(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if _, err := exec.LookPath("qemu-aarch64"); err != nil {
		t.Skip("needs qemu-aarch64")
	}
	group(t)
	x86, arm := buildLayer(t, "amd64"), buildLayer(t, "arm64")

	// train gives the peers in armPeers, such as "p1|p2", the program for ARM. With even shares the emulated peer
	// computes half of each step, however slow it is.
	train := func(s *stage, codec, armPeers string, options ...string) *command {
		choice := fmt.Sprintf(`
			case ${RINGRUN_ID%%-*} in
			%s) echo "on ARM" && exec qemu-aarch64 -cpu cortex-a53 %q "$@" ;;
			*) exec %q "$@" ;;
			esac`, armPeers, arm, x86)
		return s.ringrun(slices.Concat(
			[]string{"-n", "2", "-min-n", "2", "-elastic-timeout", "1m", "-shares", "even", "-on-divergence", "stop"},
			[]string{"-transport", "tcp", "-codec", codec},
			[]string{"sh", "-c", choice, "sh", "-width", "203"}, options)...)
	}
	weights := regexp.MustCompile(`result: \w+`)

	for _, tt := range []struct {
		name, codec, armPeers string
		kills                 bool
	}{
		{"an ARM peer is replaced", "raw", "p1|p2", true},
		{"an x86 peer is replaced", "raw", "p0", true},

		// A killed peer takes with it what a codec has left unsent, so these runs could not be compared after a kill.
		{"half", "half", "p1", false},
		{"bf16", "bf16", "p1", false},
		{"int8", "int8", "p1", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			parallel(t)
			want := train(newStage(t), tt.codec, "none").ends(0, "result: ")

			s := newStage(t).isolated() // so that the replacement finds its port free
			var options []string
			lines := []string{`\] on ARM$`}
			if tt.kills {
				options = []string{"-die-after", "0.5", filepath.Join(s.dir, "died")}
				lines = append(lines, "worker 1 was killed by SIGKILL", "p2 joined")
			}
			output := train(s, tt.codec, tt.armPeers, options...).ends(0, lines...)
			checkLosses(t, output, want)
			if bits := weights.FindString(want); !tt.kills && weights.FindString(output) != bits {
				t.Errorf("want %q:\n%s", bits, output)
			}
		})
	}
}

func buildLayer(t *testing.T, goarch string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "layer")
	cmd := exec.Command("go", "build", "-ldflags=-s -w", "-o", program, "./testdata/layer")
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0", "GOARCH="+goarch)
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, output)
	}
	return program
}
