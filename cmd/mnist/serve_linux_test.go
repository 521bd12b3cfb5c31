package main

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// The tests in this file run mnist -serve as a process, and the manual's examples of serving with the real tools.

// needTool skips the test unless the command succeeds.
func needTool(t *testing.T, command ...string) {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Full)
	if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
		t.Skipf("%v: %v; .ci/run full installs the tools\n%s", command, err, out)
	}
}

// manualBlock returns the code block of a page that contains the text.
func manualBlock(t *testing.T, name, text string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/" + name)
	must(t, err)
	for i, block := range strings.Split(string(page), "```") {
		if _, code, _ := strings.Cut(block, "\n"); i%2 == 1 && strings.Contains(code, text) {
			return code
		}
	}
	t.Fatalf("%s has no code with %q", name, text)
	return ""
}

// startProcess starts cmd, and kills it at the end of the test.
func startProcess(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	cmd.Stderr = t.Output()
	must(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
}

// startReplica runs mnist -serve on a free port, with a target that a busy machine meets.
func startReplica(t *testing.T, model string) (cmd *exec.Cmd, address string) {
	t.Helper()
	cmd = exec.Command(os.Args[0], "-load", model, "-serve", "0", "-target", "1h")
	cmd.Env = append(os.Environ(), "TEST_BRAKE=none") // see TestMain
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	startProcess(t, cmd)

	var printed string
	_, err = fmt.Fscanf(stdout, "serving %s", &printed)
	must(t, err)
	location, err := url.Parse(printed)
	must(t, err)
	return cmd, location.Host
}

// inferVersion sends a request, and returns the version that answered it.
func inferVersion(address, request string) (string, error) {
	response, err := http.Post("http://"+address+inferPath, "application/json", strings.NewReader(request))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("status %s", response.Status)
	}

	var body inferResponse
	err = json.NewDecoder(response.Body).Decode(&body)
	return body.Version, err
}

func TestServeExitsCleanlyOnSIGTERM(t *testing.T) {
	t.Parallel()
	replica, address := startReplica(t, randomModelFile(t, shape{}, "f32"))
	_, request := tableAndRequest(t, 0, 1)
	_, err := inferVersion(address, request)
	must(t, err)

	must(t, replica.Process.Signal(syscall.SIGTERM))
	must(t, replica.Wait())
}

func TestManualTritonClient(t *testing.T) {
	needTool(t, "python3", "-c", "import tritonclient.http")
	model := filepath.Join(t.TempDir(), "m.safetensors")
	mnist(t, "-steps", "40", "-hidden", "24", "-save", model)
	_, address := startReplica(t, model)
	table, _ := tableAndRequest(t, 0, 1)

	python := func(args ...string) string {
		cmd := exec.Command("python3", args...)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		must(t, err)
		return string(out)
	}
	python("-c", strings.ReplaceAll(manualBlock(t, "go/data-and-models.md", "import tritonclient"), "127.0.0.1:8000", address))
	if got, want := python("testdata/triton.py", address, table), mnist(t, "-load", model, "-predict", table); got != want {
		t.Errorf("tritonclient gets\n%s-predict prints\n%s", got, want)
	}
}

// startNginx runs the example configuration with other ports, and returns the address of the proxy.
func startNginx(t *testing.T, replicas ...string) string {
	t.Helper()
	var plain net.ListenConfig
	plain.SetMultipathTCP(false) // nginx would replace a socket of another protocol
	listener, err := plain.Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	socket, err := listener.(*net.TCPListener).File()
	must(t, err)
	defer socket.Close()

	example, err := os.ReadFile("../../docs/examples/nginx.conf")
	must(t, err)
	config := string(example)
	for i, address := range append([]string{listener.Addr().String()}, replicas...) {
		config = strings.ReplaceAll(config, fmt.Sprint("127.0.0.1:", 8000+i), address)
	}

	// If root starts nginx, it looks up a user and group, and Debian lacks the default group "nobody".
	const process = "daemon off; master_process off; user daemon;"

	// nginx inherits the listening socket, so no other process can take the port, and requests wait for its start.
	cmd := exec.Command("nginx", "-p", ".", "-c", "nginx.conf", "-e", "stderr", "-g", process)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "NGINX=3;")
	cmd.ExtraFiles = []*os.File{socket}
	must(t, os.WriteFile(filepath.Join(cmd.Dir, "nginx.conf"), []byte(config), 0o600))
	startProcess(t, cmd)
	return listener.Addr().String()
}

func TestManualProxy(t *testing.T) {
	needTool(t, "nginx", "-v")
	model := randomModelFile(t, shape{}, "f32")
	victim, first := startReplica(t, model)
	_, second := startReplica(t, model)
	_, canary := startReplica(t, randomModelFile(t, shape{}, "f16"))
	proxy := startNginx(t, first, second, canary)
	_, request := tableAndRequest(t, 0, 1)

	const clients, requests = 8, 800
	versions := make(chan string)
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for range requests / clients {
				version, err := inferVersion(proxy, request)
				if err != nil && !t.Failed() {
					t.Error(err)
				}
				versions <- version
			}
		})
	}

	answers := make(map[string]int)
	for i := range requests {
		answers[<-versions]++
		if i == requests/2 {
			// Stopping the replica first makes it die with requests in progress.
			must(t, victim.Process.Signal(syscall.SIGSTOP))
			time.AfterFunc(200*time.Millisecond, func() { victim.Process.Kill() })
		}
	}
	running.Wait()

	candidate, err := inferVersion(canary, request)
	must(t, err)
	if n := answers[candidate]; len(answers) != 2 || n < requests/20 || n > requests/4 {
		t.Errorf("answers by version: %v; the canary has %s", answers, candidate)
	}
}

// exportCheck runs the example as the main program. It then compares the newest exported model with the trained one.
const exportCheck = `
import runpy
import sys
from pathlib import Path

import torch

script = Path(sys.argv[1])
sys.path.insert(0, str(script.parent))
example = runpy.run_path(str(script), run_name="__main__")

model, images = example["model"], example["images"]
assert model.training
versions = sorted(int(version.name) for version in example["REPOSITORY"].iterdir())
assert versions == [20, 40], versions
with torch.no_grad():
    assert torch.allclose(example["predict"](images), model.eval()(images), atol=1e-5)
`

func TestManualExport(t *testing.T) {
	needTool(t, "python3", "-c", "import onnxruntime, onnx, torch")
	example, err := filepath.Abs("../../docs/examples/pytorch/export.py")
	must(t, err)
	check := filepath.Join(t.TempDir(), "check.py")
	must(t, os.WriteFile(check, []byte(exportCheck), 0o600))

	j := startJob(t, "-n", "2", "python3", check, example)
	if status := j.wait(); status != 0 {
		t.Errorf("exit status %d:\n%s", status, strings.Join(j.seen, "\n"))
	}
}
