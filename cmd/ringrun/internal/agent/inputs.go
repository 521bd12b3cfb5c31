package agent

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/input"
)

// In a run with checkpoints, the agent tells its workers which files their program has read. A program does that before it
// calls ringrun, so only a process that is there earlier can know.

// inputs is set before the first worker starts.
type inputs struct {
	watch  *datafiles.Inputs // nil without checkpoints
	server *http.Server
	url    string
}

// inputsVariable returns the environment variable with a worker's elastic.InputFiles. args are the program's arguments as
// the launcher has them.
func (a *agent) inputsVariable(s Start, args []string, dir string) (string, error) {
	if a.inputs.watch == nil && value(s.Env, checkpointVariable) != "" {
		scope := datafiles.Scope{Dir: dir, Named: outerArguments(s.Args, dir), Omit: slices.Concat(s.LauncherFiles, []string{s.Path})}
		for _, folder := range s.runDirs() {
			if path, err := input.Path(folder); folder != "" && err == nil {
				scope.Omit = append(scope.Omit, absolute(path, dir))
			}
		}
		if err := a.inputs.start(scope); err != nil {
			return "", fmt.Errorf("listen for the workers on the loopback interface: %w", err)
		}
	}

	files := elastic.InputFiles{Difference: s.Delivery.Difference, URL: a.inputs.url}
	files.Command = fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", args)))
	text, _ := json.Marshal(files) // it has only strings
	return "RINGRUN_INPUTS=" + string(text), nil
}

// outerArguments returns the arguments that may be paths outside of dir.
func outerArguments(args []string, dir string) []string {
	return slices.DeleteFunc(shorten(pathsAmong(args, dir)), func(path string) bool { return datafiles.IsWithin(filepath.Clean(path), dir) })
}

func (in *inputs) start(scope datafiles.Scope) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}

	// Only the workers know the path.
	path := "/" + rand.Text()
	in.url = "http://" + listener.Addr().String() + path
	in.watch = datafiles.WatchInputs(scope)
	in.server = &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.URL.Path), []byte(path)) == 1 {
			in.answer(w, r)
		} else {
			http.NotFound(w, r)
		}
	})}
	go in.server.Serve(listener) // until close
	return nil
}

func (in *inputs) answer(w http.ResponseWriter, r *http.Request) {
	var question elastic.InputsQuestion
	var answer elastic.InputsAnswer
	err := json.NewDecoder(r.Body).Decode(&question)
	if err == nil {
		answer, err = in.watch.Answer(question)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	_ = json.NewEncoder(w).Encode(answer) // the worker reports a broken connection
}

func (in *inputs) close() {
	if in.watch != nil {
		in.server.Close()
		go in.watch.Close() // an answer may hang on a disk
	}
}
