package services

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
)

// A kubeCluster has the real API server and Job controller, and enforces the Pod Security level "restricted". The test
// plays the kubelet: it gives a pod a host, runs its command there, and reports its exit.
type kubeCluster struct{ *host }

func newKubernetes(t *testing.T) kubeCluster {
	t.Helper()
	notShort(t)
	k := kubeCluster{newCluster(t).add("control", "control")}

	token := rand.Text()
	k.root("cd /run && openssl genrsa -out signing.key && echo " + token + ",tester,1,system:masters >tokens")
	k.kubectl("config set-cluster here --server https://" + k.addr + ":6443 --certificate-authority /run/certs/apiserver.crt")
	k.kubectl("config set-credentials tester --token " + token)
	k.kubectl("config set-context here --cluster here --user tester")
	k.kubectl("config use-context here")

	k.serve("cd /run && exec etcd")
	k.serve("cd /run && exec kube-apiserver --etcd-servers http://localhost:2379 --cert-dir certs --token-auth-file tokens" +
		" --advertise-address " + k.addr + " --service-account-issuer tester" +
		" --service-account-key-file signing.key --service-account-signing-key-file signing.key")
	k.await("get --raw /readyz", "^ok")
	k.serve("exec kube-controller-manager --kubeconfig /run/.kube/config --leader-elect=false --controllers job,serviceaccount,garbagecollector")
	k.await("get serviceaccounts", "^default")

	k.kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted")
	return k
}

func (k kubeCluster) kubectl(args string) string {
	k.t.Helper()
	return k.root("HOME=/run kubectl " + args)
}

func (k kubeCluster) await(args, pattern string) string {
	k.t.Helper()
	return await(k.t, func() string { return k.kubectl(args + " || true") }, pattern)
}

// apply starts to apply the manifest for a command line.
func (k kubeCluster) apply(args string) *process {
	k.t.Helper()
	k.run("ringrun kubernetes -image example " + args + " >run.yaml")
	return k.serve("HOME=/run kubectl apply --warnings-as-errors --validate=strict -f " + home + "/run.yaml")
}

// awaitJob waits until the job's status, written as "succeeded/failed conditions", matches a pattern.
func (k kubeCluster) awaitJob(pattern string) string {
	k.t.Helper()
	return k.await("get jobs -o 'jsonpath={..status.succeeded}/{..status.failed} {..status.conditions[*].type}'", pattern)
}

// A podObject has the fields of a Pod that the test's kubelet uses.
type podObject struct {
	Metadata struct {
		Name                string
		Labels, Annotations map[string]string
	}
	Spec struct {
		Hostname, Subdomain string
		SecurityContext     struct{ RunAsUser int }
		Containers          []struct {
			Command      []string
			VolumeMounts []struct{ MountPath string }
			Env          []struct {
				Name, Value string
				ValueFrom   struct {
					FieldRef     struct{ FieldPath string }
					SecretKeyRef struct{ Name, Key string }
				}
			}
		}
	}
}

type pod struct {
	*process
	k    kubeCluster
	name string
	node *host
}

// startPod waits for a pending pod with an index, and runs it in its home folder, in which it first creates some files.
func (k kubeCluster) startPod(index int, files ...string) pod {
	k.t.Helper()
	pending := fmt.Sprintf("get pods -o json --field-selector status.phase=Pending -l batch.kubernetes.io/job-completion-index=%d", index)
	var list struct{ Items []podObject }
	check(k.t, json.Unmarshal([]byte(k.await(pending, `"kind": "Pod"`)), &list))
	object := list.Items[0]
	container := object.Spec.Containers[0]

	// A replacement has the name of its predecessor, and another address.
	name := object.Spec.Hostname + "." + object.Spec.Subdomain
	others := strings.ReplaceAll(readFile(k.t, k.path("hosts")), " "+name+"\n", " gone\n")
	check(k.t, os.WriteFile(k.path("hosts"), []byte(others), 0))
	p := pod{k: k, name: object.Metadata.Name, node: k.add(name, object.Metadata.Name)}

	p.node.root("mount -t tmpfs -o size=64m none /dev/shm")
	for _, mount := range container.VolumeMounts {
		p.node.root(fmt.Sprintf("mkdir -p %s && mount -t tmpfs none %[1]s", mount.MountPath))
	}

	enter := []string{"sh", "-c", `cd && touch . ` + strings.Join(files, " ") + ` && exec "$@"`, "sh"}
	cmd := p.node.command(strconv.Itoa(object.Spec.SecurityContext.RunAsUser), append(enter, container.Command...)...)
	cmd.Env = append(cmd.Env, k.environment(object, p.node.addr)...)
	p.process = k.start(cmd)
	p.setPhase("Running")
	return p
}

func (k kubeCluster) environment(object podObject, addr string) (env []string) {
	fields := map[string]string{"status.podIP": addr}
	for key, value := range object.Metadata.Labels {
		fields["metadata.labels['"+key+"']"] = value
	}
	for key, value := range object.Metadata.Annotations {
		fields["metadata.annotations['"+key+"']"] = value
	}

	for _, v := range object.Spec.Containers[0].Env {
		value := strings.ReplaceAll(v.Value, "$(POD_IP)", addr) + fields[v.ValueFrom.FieldRef.FieldPath]
		if from := v.ValueFrom.SecretKeyRef; from.Name != "" {
			value = k.kubectl(fmt.Sprintf("get secret %s -o 'jsonpath={.data.%s}' | base64 -d", from.Name, from.Key))
		}
		env = append(env, v.Name+"="+value)
	}
	return env
}

func (p pod) setPhase(phase string) {
	p.k.kubectl(fmt.Sprintf(`patch pod %s --subresource status --type merge -p '{"status": {"phase": %q}}'`, p.name, phase))
}

// succeeds waits for the pod to end well, and reports that.
func (p pod) succeeds(patterns ...string) {
	p.t.Helper()
	p.ends(0, patterns...)
	p.setPhase("Succeeded")
}

// evict sends SIGTERM to the pod's command, which must then fail.
func (p pod) evict() {
	p.t.Helper()
	p.node.root("kill $(pgrep --oldest --uid 65532)")
	p.ends(1, "the run is not over")
	p.setPhase("Failed")
}

func (p pod) release(file string) { p.node.root("rm /home/peer/" + file) }

// imageScript returns the path of the test script, as an image with the package would have it.
func (k kubeCluster) imageScript(prelude string) string {
	k.append("ringrun.py", k.root("ringrun module"))
	k.append("train.py", prelude+readFile(k.t, "testdata/train.py"))
	return k.path("train.py")
}

func TestKubernetesAppliesAManifestTwice(t *testing.T) {
	k := newKubernetes(t)
	const job = "-n 2 -gpu 1 -resource example.com/fpga=2 -cpu 2500m -env 'NOTE=$(HOME): #1' trainer -steps 5"
	k.apply(job).ends(0, "job.batch/trainer created")
	first := k.startPod(0)
	k.apply(job).ends(0, "job.batch/trainer (unchanged|configured)")

	// Kubernetes refuses to change a Job, and the one that runs takes no harm from the attempt.
	k.apply(job+"0").ends(1, "field is immutable")
	second := k.startPod(1)
	first.succeeds("step 1")
	second.succeeds("step 1")
	k.awaitJob("Complete")

	k.kubectl("delete job trainer")
	k.apply(job+"0").ends(0, "job.batch/trainer created")
	k.apply("-n 20 -volume true:/data -checkpoint /data/saved /bin/true").ends(0, "job.batch/true created")
}

func TestKubernetesJobWaitsForEveryPeer(t *testing.T) {
	k := newKubernetes(t)
	const needs = "import getpass, torch; getpass.getuser(); torch.ones(30_000_000).share_memory_(); assert torch.get_num_threads() == 1\n"
	k.apply("-n 2 python3 -u "+k.imageScript(needs)+" 1").ends(0, "job.batch/train created")

	first, second := k.startPod(0, "hold-train-0.train"), k.startPod(1)
	second.succeeds("is done, among 2")
	expectNo(t, k.awaitJob("^1/"), "Success|Complete")

	first.release("hold-train-0.train")
	first.succeeds("exits")
	k.awaitJob("^2/ .*Complete")
}

// One replacement joins the run. Another comes after its end, and learns of that.
func TestKubernetesReplacesPods(t *testing.T) {
	k := newKubernetes(t)
	k.apply("-n 3 python3 " + k.imageScript("") + " 60").ends(0)
	first, second, third := k.startPod(0), k.startPod(1, "hold-training"), k.startPod(2)
	await(t, first.output, "epoch 0 among 3")

	first.evict()
	first = k.startPod(0)
	await(t, first.output, `epoch [1-9]\d* among 3`)
	first.evict()

	second.release("hold-training")
	second.succeeds("epoch 59 among 2")
	await(t, third.output, "this peer stays")

	late := k.startPod(0)
	late.succeeds("too late")
	expectNo(t, late.output(), "has finished epoch")
	third.succeeds()
	k.awaitJob("^3/2 .*Complete")
}

func TestKubernetesRunsAScriptForTorchrun(t *testing.T) {
	k := newKubernetes(t)
	k.append("ddp.py", readFile(t, "../../testdata/ddp.py"))
	k.apply("-n 2 python3 " + k.path("ddp.py") + " /").ends(0)
	for _, p := range []pod{k.startPod(0), k.startPod(1)} {
		p.succeeds("2 ranks have learned the same")
	}
}
