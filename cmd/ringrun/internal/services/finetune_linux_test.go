package services

import (
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// oneFineTune keeps the forms of TestFineTune and the sharded examples apart. Each keeps all processors busy.
var oneFineTune sync.Mutex

// TestFineTune runs the example of docs/pytorch/trainer.md with a pretrained model, while a host loses power and another joins.
func TestFineTune(t *testing.T) {
	notShort(t)
	for name, option := range map[string]string{"full": "", "lora": "--lora"} {
		t.Run(name, func(t *testing.T) {
			f := newFarm(newCluster(t))
			environment := os.Getenv("TEST_TRANSFORMERS")
			if environment == "" {
				t.Skip("TEST_TRANSFORMERS names no virtual environment with transformers and peft")
			}
			oneFineTune.Lock()
			defer oneFineTune.Unlock()

			script := "finetune.py notes.txt --steps 16 --block 16 " + option
			f.laptop.put("project/finetune.py", readFile(t, "../../../../docs/examples/pytorch/finetune.py"))
			f.laptop.put("project/notes.txt", readFile(t, "../../../../LICENSE"))

			// This run also downloads the model, for the hosts, which reach only each other.
			alone := exec.Command(environment+"/bin/python", strings.Fields(script+" --output "+f.path("alone"))...)
			alone.Dir = filepath.Join(f.laptop.disk, "ada", "project")
			alone.Env = append(os.Environ(), "HF_HUB_CACHE="+f.path("models"))
			want := heldOutLoss(t, f.start(alone).ends(0))

			a, d := f.servers[0], f.add("d", "d")
			f.install(d)
			f.startSSHD(d)
			for _, h := range append([]*host{f.laptop, d}, f.servers...) {
				h.mountEnvironment(environment)
				h.root("chmod -R a+rX " + f.path("models"))
			}

			// With -min-n the run cannot end before the new host has joined. With even shares no batch is cut, so
			// dropout draws the same numbers every time.
			offline := "HF_HUB_OFFLINE=1 HF_HUB_CACHE=" + f.path("models")
			f.append("list", "a\nb\nc\n")
			run := f.laptop.login(fmt.Sprintf("cd project && %s ringrun -env HF_HUB_OFFLINE,HF_HUB_CACHE,OMP_NUM_THREADS -hosts-from 'cat %s' "+
				"-elastic -shares even -min-n 3 -elastic-timeout 10m -silence 20s -audit audit /run/env/bin/python %s", offline, f.path("list"), script))
			await(t, run.output, "eval_loss")
			expect(t, f.laptop.run("ringrun status"), `^loss [\d.]+ at step [1-9]`)
			f.laptop.login("ringrun ui -listen 127.0.0.1:8123 -ui-token never")
			live := "curl -sN --retry 30 --retry-connrefused --retry-delay 1 http://127.0.0.1:8123/live"
			await(t, f.laptop.login(live).output, `"loss"`)

			a.losePower()
			f.append("list", "d\n")
			await(t, run.output, `3 peers \(.*joined`)
			await(t, run.output, `(?s)(eval_loss.*){3}`)
			got := heldOutLoss(t, run.ends(0))
			t.Logf("held-out loss %v, and %v in one process:\n%s", got, want, run.output())
			if math.Abs(got/want-1) > 0.01 {
				t.Error("these differ by more than 1 %")
			}

			expect(t, f.laptop.run("ringrun audit project/audit"), "^ok")
			load := "import sys, transformers; transformers.AutoModelForCausalLM.from_pretrained(sys.argv[1])"
			d.run(offline + " /run/env/bin/python -c '" + load + "' $(find . -name tuned)")
		})
	}
}

// mountEnvironment gives the user a virtual environment as /run/env. The environment and the Python that it links to may both
// be in a folder that only root can enter, so each gets a mount.
func (h *host) mountEnvironment(environment string) {
	h.t.Helper()
	h.root(fmt.Sprintf(`python=$(realpath %[1]s/bin/python) && mkdir -p /run/python /run/env/bin /run/env/lib &&
		mount --bind "${python%%/bin/*}" /run/python && mount --bind %[1]s/lib /run/env/lib &&
		ln -s "/run/python/bin/${python##*/}" /run/env/bin/python && echo 'home = /run/python/bin' >/run/env/pyvenv.cfg`, environment))
}

func heldOutLoss(t *testing.T, output string) float64 {
	t.Helper()
	match := regexp.MustCompile(`held-out loss ([\d.]+)`).FindStringSubmatch(output)
	if match == nil {
		t.Fatalf("no loss in:\n%s", output)
	}
	loss, err := strconv.ParseFloat(match[1], 64)
	check(t, err)
	return loss
}
