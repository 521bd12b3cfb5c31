package main

import (
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/elastic/web/webtest"
)

func TestManifest(t *testing.T) {
	parallel(t)
	s := newStage(t)
	text := s.ringrun("kubernetes", "-n", "20", "-image", "registry.example/train:1", "-namespace", "lab", "-cpu", "500m", "-memory", "2Gi",
		"-volume", "data:/data", "-checkpoint", "/data/saved", "-env", "DATA=/data/$(HOME),$X", "/bin/My_Prog", "-lr", `0.1 "x": #y`, "$(HOME)$").ends(0)
	secret, service, job := decode(t, text)
	if secret.Kind != "Secret" || service.Kind != "Service" || job.Kind != "Job" || secret.APIVersion != "v1" || service.APIVersion != "v1" || job.APIVersion != "batch/v1" {
		t.Errorf("kinds: %s, %s, %s %s", secret.Kind, service.Kind, job.APIVersion, job.Kind)
	}
	if service.Spec.ClusterIP != "None" || !service.Spec.PublishNotReadyAddresses || len(service.Spec.Ports) != 2 {
		t.Errorf("service: %+v", service.Spec)
	}
	for _, p := range service.Spec.Ports {
		if !portName.MatchString(p.Name) || strings.Contains(p.Name, "--") || !strings.ContainsAny(p.Name, "abcdefghijklmnopqrstuvwxyz") {
			t.Errorf("a port cannot be called %s", p.Name)
		}
	}
	pod := job.Spec.Template.Spec
	if job.Spec.Completions != 20 || job.Spec.Parallelism != 20 || job.Spec.CompletionMode != "Indexed" ||
		*job.Spec.TTLSecondsAfterFinished != 86400 || pod.RestartPolicy != "Never" {
		t.Errorf("job: %+v", job.Spec)
	}
	for k, v := range service.Spec.Selector {
		if job.Spec.Template.Metadata.Labels[k] != v {
			t.Errorf("the service does not find pods: they have %s=%s", k, job.Spec.Template.Metadata.Labels[k])
		}
		if !labelKey.MatchString(k) || !labelValue.MatchString(v) {
			t.Errorf("%s=%s is no label", k, v)
		}
	}
	if service.Metadata.Name != "my-prog" || pod.Subdomain != service.Metadata.Name || job.Metadata.Name != service.Metadata.Name || job.Metadata.Namespace != "lab" {
		t.Errorf("names: service %s, subdomain %s, job %s in %s", service.Metadata.Name, pod.Subdomain, job.Metadata.Name, job.Metadata.Namespace)
	}
	if last := job.Metadata.Name + "-19"; !dnsLabel.MatchString(last) {
		t.Errorf("the last pod cannot have the host name %s", last)
	}
	if job.Spec.SuccessPolicy.Rules[0].SucceededCount != 1 || job.Spec.PodFailurePolicy.Rules[0].Action != "Ignore" {
		t.Errorf("policies: %+v, %+v", job.Spec.SuccessPolicy, job.Spec.PodFailurePolicy)
	}
	c := pod.Containers[0]
	// What the policy "restricted" of Pod Security wants.
	if s, p := c.SecurityContext, pod.SecurityContext; !*p.RunAsNonRoot || *p.RunAsUser == 0 || *s.AllowPrivilegeEscalation ||
		!slices.Equal(s.Capabilities.Drop, []string{"ALL"}) || s.SeccompProfile.Type != "RuntimeDefault" {
		t.Errorf("security: %+v, %+v", p, s)
	}
	if !slices.Equal(c.Command, []string{"/bin/My_Prog", "-lr", `0.1 "x": #y`, "$$(HOME)$$"}) || c.Image != "registry.example/train:1" {
		t.Errorf("%s runs %q", c.Image, c.Command)
	}
	if c.Resources.Requests["cpu"] != "500m" || c.Resources.Requests["memory"] != "2Gi" || c.Resources.Limits["memory"] != "2Gi" {
		t.Errorf("resources: %v", c.Resources)
	}
	if pod.Volumes[0].PersistentVolumeClaim.ClaimName != "data" || c.VolumeMounts[0].MountPath != "/data" {
		t.Errorf("volume: %+v at %+v", pod.Volumes, c.VolumeMounts)
	}
	env := map[string]kubeEnv{}
	for _, v := range c.Env {
		env[v.Name] = v
	}
	if got := env["DATA"].Value; got != "/data/$$(HOME),$$X" {
		t.Errorf("DATA is %q, which Kubernetes does not leave as it was", got)
	}
	from := env["RINGRUN_SECRET"].ValueFrom.SecretKeyRef
	if from.Name != secret.Metadata.Name || len(secret.StringData[from.Key]) != 64 || strings.Count(text, secret.StringData[from.Key]) != 1 {
		t.Errorf("the secret is that of %+v, and stands there %d times", from, strings.Count(text, secret.StringData[from.Key]))
	}
	if p := strings.Split(env["RINGRUN_PEERS"].Value, ","); len(p) != 16 || p[15] != "my-prog-15.my-prog:29400" || env["RINGRUN_CHECKPOINT_DIR"].Value != "/data/saved" {
		t.Errorf("peers %v, checkpoints in %s", p, env["RINGRUN_CHECKPOINT_DIR"].Value)
	}
}

// A name that is a word of YAML is a name all the same.
func TestManifestNames(t *testing.T) {
	parallel(t)
	s := newStage(t)
	_, service, job := decode(t, s.ringrun("kubernetes", "-n", "2", "-image", "i", "-namespace", "null", "-volume", "true:/data", "/bin/true").ends(0))
	if job.Metadata.Name != "true" || service.Spec.Selector["app.kubernetes.io/name"] != "true" || job.Metadata.Namespace != "null" {
		t.Errorf("job %+v, selector %v", job.Metadata, service.Spec.Selector)
	}
}

func TestManifestMistakes(t *testing.T) {
	parallel(t)
	s := newStage(t)
	for args, want := range map[string]string{
		"-n 2 -image i":              `kubernetes: no PROG`,
		"-n 2 prog":                  `kubernetes: no -image: which one has prog\?`,
		"-image i prog":              `kubernetes -n 0: at least 1 pod is needed`,
		"-n 2 -image i -name A prog": `"A" cannot be a name there`,
		"-n 2 -image i -name " + strings.Repeat("a", 54) + " prog": `cannot be a name there`,
		"-n 2 -image i 123":              `"" cannot be a name there`,
		"-n 2 -image i -cpu lots prog":   `-cpu lots: want a quantity`,
		"-n 2 -image i -memory 1G1 prog": `-memory 1G1: want a quantity`,
		"-n 2 -image i -min-n 3 prog":    `-min-n 3: want 1 to 2`,
		"-n 2 -image i -volume x prog":   `-volume x: want CLAIM:/DIR`,
		"-n 2 -image i -port 70000 prog": `-port 70000: want 1 to 65535`,
		"-n 2 -image i -codec tar prog":  `-codec tar: want raw, half, zstd`,
	} {
		s.ringrun(append([]string{"kubernetes"}, strings.Fields(args)...)...).ends(2, want)
	}
}

// freeAddrs are addresses of this host where nobody listened a moment ago.
func freeAddrs(t *testing.T, n int) (addrs []string) {
	t.Helper()
	first := webtest.FreePorts(t, n)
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
	_, _, job := decode(t, s.ringrun("kubernetes", "-n", "3", "-image", "i", "prog").ends(0))
	exe := trainerProg(t)
	addrs := freeAddrs(t, 3)
	port := addrs[0][strings.LastIndex(addrs[0], ":")+1:]
	start := func(pod int) *command {
		local := strings.NewReplacer("[$(POD_IP)]:29400", addrs[pod], "prog-0.prog:29400", addrs[0], "prog-1.prog:29400", addrs[1],
			"prog-2.prog:29400", addrs[2], "prog-0.prog", "127.0.0.1", "29400", port)
		l := *s
		for _, v := range job.Spec.Template.Spec.Containers[0].Env {
			if v.ValueFrom == (kubeEnv{}).ValueFrom {
				l.env = append(l.env, v.Name+"="+strings.ReplaceAll(local.Replace(v.Value), "$$", "$"))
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
