package releases

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// generatedLoops is the package that makes wrapped loops from seeds, and loopProgram runs one of them.
const (
	generatedLoops = "gorgonia_bridge/internal/generated/loops"
	loopProgram    = generatedLoops + "/testdata/program"
)

// loopReleases are those that have a Ring. wrappedLoop is set if it has BatchSize.
var loopReleases = []release{{commit: "61ee11f"}, {commit: "162cbb5", wrappedLoop: true}, {commit: "448a37b", wrappedLoop: true}}

// TestGeneratedLoops checks that today's code trains right what a release has trained right, also from the release's
// checkpoint. Where the release was wrong, today's code must still open that checkpoint.
func TestGeneratedLoops(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	for _, r := range loopReleases {
		t.Run(r.commit, func(t *testing.T) {
			old := loopBuild{r.built(t, "cmd/ringrun"), r.builtLoops(t)}
			now := loopBuild{today(t, "cmd/ringrun"), today(t, loopProgram)}

			rightOnes := 0
			seeds.Each(t, 60, func(t *testing.T, seed uint64) {
				peers := 1 + seed%3
				run := loopRun{user: newUser(t), judge: now.program, peers: peers, options: fmt.Sprint("-seed ", seed)}
				if !r.wrappedLoop {
					run.options += fmt.Sprint(" -batches ", peers)
				}
				if !r.wrappedLoop || r.commit == "162cbb5" {
					run.options += " -totals=false"
				}
				if run.compare(old, now) {
					rightOnes++
				}
			})

			t.Logf("the release trains %d of the loops right", rightOnes)
			if rightOnes == 0 && !seeds.Told() {
				t.Error("so nothing was compared")
			}
		})
	}
}

// builtLoops returns today's generated loops, built with the code of the release.
func (r release) builtLoops(t *testing.T) string {
	source, checkout := r.source(t), root(t)
	return once(t, r.commit+"/loops", func(exe string) error {
		if err := os.CopyFS(filepath.Join(source, generatedLoops), os.DirFS(filepath.Join(checkout, generatedLoops))); err != nil {
			return err
		}
		return goBuild(source, "./"+loopProgram, exe)
	})
}

type loopBuild struct{ launcher, program string }

// A loopRun is the program of one seed on some peers.
type loopRun struct {
	user
	judge   string
	peers   uint64
	options string
}

const (
	right  = "right\n"
	failed = "failed: "
)

// compare reports whether the release is right.
func (l loopRun) compare(old, now loopBuild) bool {
	before := l.verdict(old, "-checkpoint saved -checkpoint-every 2 -checkpoint-keep 1000")
	fresh := l.verdict(now, "")
	if before == right && fresh != right {
		l.Errorf("the release trains it right, and today's code is %s", fresh)
	}
	if strings.HasPrefix(before, failed) || strings.HasPrefix(fresh, failed) {
		return before == right
	}

	l.keepMiddleCheckpoint("saved")
	l.run("cp -r saved copy")
	resumedBefore, resumed := l.verdict(old, "-checkpoint copy"), l.verdict(now, "-checkpoint saved")
	isWorse := (resumedBefore == right && resumed != right) || (strings.HasPrefix(resumed, failed) && !strings.HasPrefix(resumedBefore, failed))
	if isWorse {
		l.Errorf("from the release's checkpoint, the release is %.100s, and today's code is %s", resumedBefore, resumed)
	}
	return before == right
}

func (l loopRun) keepMiddleCheckpoint(dir string) {
	all, _ := filepath.Glob(filepath.Join(l.dir, dir, "*.ckpt"))
	for i, path := range all {
		if i != (len(all)-1)/2 {
			l.run("rm", path)
		}
	}
}

// verdict runs the program, and compares its result with that of the plain program.
func (l loopRun) verdict(b loopBuild, options string) string {
	output, err := l.command(b.launcher, fmt.Sprint("-silence 1m -shares even -n ", l.peers), options, b.program, l.options).CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s%v\n%.3000s", failed, err, output)
	}

	l.write("output", string(output))
	return l.run(l.judge, l.options, "-judge output")
}
