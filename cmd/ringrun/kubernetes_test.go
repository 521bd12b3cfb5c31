package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/tidwall/gjson"
	"go.yaml.in/yaml/v3"
)

// container is the path of the peer's container in a manifest.
const container = "Job.spec.template.spec.containers.0."

// manifest returns the objects that ringrun kubernetes prints, by their kinds. Whether Kubernetes accepts them is tested
// in internal/services.
func (s *stage) manifest(args ...string) gjson.Result {
	s.t.Helper()
	text := s.ringrun(append([]string{"kubernetes", "-image", "example"}, args...)...).ends(0)

	objects := map[string]any{}
	for document := range strings.SplitSeq(text, "\n---\n") {
		var object map[string]any
		if err := yaml.Unmarshal([]byte(document), &object); err != nil {
			s.t.Fatalf("%v:\n%s", err, document)
		}
		objects[fmt.Sprint(object["kind"])] = object
	}

	encoded, err := json.Marshal(objects)
	if err != nil {
		s.t.Fatal(err)
	}
	return gjson.ParseBytes(encoded)
}

func TestManifest(t *testing.T) {
	parallel(t)
	s := newStage(t)
	variable := func(name string) string { return container + `env.#(name=="` + name + `")#.value` }

	for _, tt := range []struct{ args, path, want string }{
		{"/bin/My_Prog", "Job.metadata.name", `"my-prog"`},
		{"/bin/true", "Service.metadata.name", `"true"`},
		{"python3 -u src/fine_tune.py", "Job.metadata.name", `"fine-tune"`},
		{"python -m lab.train", "Job.metadata.name", `"lab-train"`},
		{"python 1.py", "Job.metadata.name", `"python"`},
		{"-namespace null prog", "Secret.metadata.namespace", `"null"`},
		{"prog", "Service.spec.clusterIP", `"None"`},
		{"prog", "Job.spec.successPolicy", ``},
		{`prog "x":#y $(HOME)$`, container + "command", `["prog","\"x\":#y","$$(HOME)$$"]`},
		{"prog", container + "resources.requests", `{"cpu":"1","memory":"1Gi"}`},
		{"-gpu 2 python train.py", container + "resources.limits", `{"memory":"4Gi","nvidia.com/gpu":"2"}`},
		{"-volume data:/data prog", container + "volumeMounts.#.mountPath", `["/data","/home/peer","/dev/shm"]`},
		{"-user 1000 prog", variable("HOME"), `[]`},
		{"-env HOME=/data/$X prog", variable("HOME"), `["/data/$$X"]`},
		{"-cpu 500m prog", variable("OMP_NUM_THREADS"), `["1"]`},
		{"prog", variable("RINGRUN_MIN_N"), `[]`},
		{"-min-n 1 prog", variable("RINGRUN_MIN_N"), `["1"]`},
		{"-cpu 8.5 prog", variable("OMP_NUM_THREADS"), `["8"]`},
		{"-checkpoint /data/saved prog", variable("RINGRUN_CHECKPOINT_DIR"), `["/data/saved"]`},
	} {
		if got := s.manifest(strings.Fields("-n 2 " + tt.args)...).Get(tt.path).Raw; got != tt.want {
			t.Errorf("%s: %s is %s, want %s", tt.args, tt.path, got, tt.want)
		}
	}
}

// The same user gets the same secret for the same job, and nobody else does.
func TestManifestSecret(t *testing.T) {
	parallel(t)
	secret := func(s *stage, n string) string {
		return s.manifest("-n", n, "prog").Get("Secret.stringData.secret").Str
	}
	user, other := newStage(t), newStage(t)

	first := secret(user, "2")
	if again := secret(user, "2"); again != first || len(first) != 64 {
		t.Errorf("the secret is %q, and then %q", first, again)
	}
	if secret(user, "3") == first || secret(other, "2") == first {
		t.Error("another job or another user has the same secret")
	}
}

func TestManifestMistakes(t *testing.T) {
	parallel(t)
	s := newStage(t)
	for args, want := range map[string]string{
		"-n 2 -image i":              `kubernetes: no PROG`,
		"-n 2 prog":                  `kubernetes: no -image given: name the container image that contains prog`,
		"-image i prog":              `kubernetes -n 0: at least 1 pod is needed`,
		"-n 2 -image i -name A prog": `"A" is not a valid job name`,
		"-n 2 -image i -name " + strings.Repeat("a", 54) + " prog": `is not a valid job name`,
		"-n 2 -image i 123":                `"" is not a valid job name`,
		"-n 2 -image i -cpu lots prog":     `-cpu lots: expected a quantity`,
		"-n 2 -image i -memory 1G1 prog":   `-memory 1G1: expected a quantity`,
		"-n 2 -image i -resource gpu prog": `-resource gpu: expected NAME=QUANTITY`,
		"-n 2 -image i ringrun prog":       `each pod would train alone`,
		"-n 2 -image i -min-n 3 prog":      `-min-n 3: must be 1 to 2`,
		"-n 2 -image i -volume x prog":     `-volume x: expected CLAIM:/DIR`,
		"-n 2 -image i -port 70000 prog":   `-port 70000: expected 1 to 65535`,
		"-n 2 -image i -codec tar prog":    `-codec tar: expected raw, half, zstd`,
	} {
		s.ringrun(append([]string{"kubernetes"}, strings.Fields(args)...)...).ends(2, want)
	}
}

// freeAddrs are addresses of this host where nobody listened a moment ago.
func freeAddrs(t *testing.T, n int) (addrs []string) {
	t.Helper()
	first := ringtest.FreePorts(t, n)
	for i := range n {
		addrs = append(addrs, fmt.Sprintf("127.0.0.1:%d", first+i))
	}
	return addrs
}

// What the manifest sets is what the library reads: three processes with the
// environment of the pods come together, and the first, killed and started anew,
// joins the two that are left.
func TestPods(t *testing.T) {
	parallel(t)
	s := newStage(t)
	variables := s.manifest("-n", "3", "prog").Get(container + "env").Array()
	exe := trainerProg(t)
	addrs := freeAddrs(t, 3)
	port := addrs[0][strings.LastIndex(addrs[0], ":")+1:]
	start := func(pod int) *command {
		local := strings.NewReplacer("[$(POD_IP)]:29400", addrs[pod], "prog-0.prog:29400", addrs[0], "prog-1.prog:29400", addrs[1],
			"prog-2.prog:29400", addrs[2], "prog-0.prog", "127.0.0.1", "29400", port)
		l := *s
		for _, v := range variables {
			if value := v.Get("value"); value.Exists() {
				l.env = append(l.env, v.Get("name").Str+"="+strings.ReplaceAll(local.Replace(value.Str), "$$", "$"))
			}
		}
		l.env = append(l.env, "RINGRUN_SECRET="+strings.Repeat("5a", 16), "JOB_COMPLETION_INDEX="+strconv.Itoa(pod), "RINGRUN_LOG=info")
		return l.start(exec.Command(exe, "-leave"))
	}
	pods := []*command{start(1), start(2)} // the first comes last
	first := start(0)
	for _, p := range append(pods, first) {
		p.until(1, `^step 21$`)
	}
	_ = first.cmd.Process.Kill()
	<-first.done
	before := len(pods[0].until(1, `^step \d+$`))
	again := start(0)
	again.until(1, `^step \d+$`)
	pods[0].until(before+2, `^step \d+$`)
	text, _ := again.output()
	if strings.Contains(text, "step 1\n") {
		t.Errorf("the first pod began anew, alone:\n%s", text)
	}
	pods[1].signal(syscall.SIGTERM) // its node is drained: were that no failure, nobody would take its place
	pods[1].ends(1, `^elastic: drained after step \d+, and the run is not over$`)
	for _, p := range []*command{pods[0], again} {
		_ = p.cmd.Process.Kill()
	}
}
