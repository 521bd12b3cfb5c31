package check

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
)

// A process is a launcher (see launch.go) as the check sees it, with the connections of its peers.
type process struct {
	// news is closed when the launcher has ended.
	news   chan news
	visits chan *visit

	cmd      *exec.Cmd
	input    io.WriteCloser
	output   lastLines
	listener net.Listener

	disconnect context.CancelFunc
	background sync.WaitGroup
}

// startProcess starts a launcher in the scratch folder. The caller must call end.
func startProcess(space *scratch.Space, command []string, j job) (p *process, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p = &process{news: make(chan news), visits: make(chan *visit)}
	if p.listener, err = net.Listen("unix", filepath.Join(j.Dir, "socket")); err != nil {
		return nil, err
	}

	p.cmd = space.Command(self, append([]string{"_trial"}, command...)...)
	p.cmd.Env = trialEnv(p.cmd.Env, j.Dir)
	p.cmd.SysProcAttr.Setpgid = true // Ctrl-C must not let the workers save
	p.cmd.Stdout, p.cmd.Stderr = &p.output, &p.output
	p.cmd.WaitDelay = endTime
	newsPipe, err := p.start()
	if err != nil {
		p.listener.Close()
		return nil, err
	}
	_ = json.NewEncoder(p.input).Encode(j) // if the launcher has ended, end returns the error

	ctx, cancel := context.WithCancel(context.Background())
	p.disconnect = cancel
	p.background.Go(func() { p.readNews(newsPipe) })
	p.background.Go(func() { p.accept(ctx) })
	return p, nil
}

func (p *process) start() (newsPipe *os.File, err error) {
	newsPipe, theirs, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	p.cmd.ExtraFiles = []*os.File{theirs}

	p.input, err = p.cmd.StdinPipe()
	if err == nil {
		err = p.cmd.Start()
	}
	if err != nil {
		newsPipe.Close()
	}
	return newsPipe, err
}

// trialEnv removes the user's settings for runs. It keeps the runs of the check out of the user's records, where they
// would displace real ones.
func trialEnv(env []string, dir string) []string {
	env = slices.DeleteFunc(env, func(variable string) bool {
		return strings.HasPrefix(variable, "RINGRUN_") && !strings.HasPrefix(variable, "RINGRUN_TABLE_RULES=")
	})
	return append(env, "XDG_STATE_HOME="+dir, "XDG_RUNTIME_DIR="+dir)
}

func (p *process) readNews(pipe *os.File) {
	defer close(p.news)
	defer pipe.Close()

	in := json.NewDecoder(pipe)
	for {
		var n news
		if in.Decode(&n) != nil {
			return
		}
		p.news <- n
	}
}

func (p *process) accept(ctx context.Context) {
	for {
		socket, err := p.listener.Accept()
		if err != nil {
			return
		}
		context.AfterFunc(ctx, func() { socket.Close() })

		c := &connection{socket: socket}
		p.background.Go(func() { c.serve(p.visits, ctx.Done()) })
	}
}

// killFirst kills worker 0.
func (p *process) killFirst() {
	_ = json.NewEncoder(p.input).Encode(0) // if the launcher has ended, so has the worker
}

// endTime is how long a launcher may take to end, and its output to close.
const endTime = 30 * time.Second

// end kills the workers that still run, and returns the result of the launcher.
func (p *process) end() error {
	p.input.Close()
	overdue := time.AfterFunc(endTime, func() { _ = p.cmd.Process.Kill() }) // it may just have ended
	defer overdue.Stop()

	for range p.news {
	}
	err := p.cmd.Wait()

	p.listener.Close()
	p.disconnect()
	p.background.Wait()
	return err
}

// lastLines keeps the end of a launcher's output, and the first notes and lines of its workers.
type lastLines struct {
	text  []byte
	notes []string
	// printed has the lines without the number of their worker.
	printed []string
}

const keptLines, keptBytes, keptNotes = 20, 16 << 10, 20

// These bound the memory for the lines that describePrinted compares.
const keptPrinted, longestPrinted = 10_000, 500

var workerLine = regexp.MustCompile(`(?m)^\[\d+\] (.*)\n`)

// workerNote matches a line in which a worker's ringrun addresses the user.
var workerNote = regexp.MustCompile(`(?m)^\[\d+\] (?:ringrun|bridge|elastic): (.*)\n`)

func (l *lastLines) Write(b []byte) (int, error) {
	unread := bytes.LastIndexByte(l.text, '\n') + 1
	l.text = append(l.text, b...)
	for _, match := range workerNote.FindAllSubmatch(l.text[unread:], keptNotes-len(l.notes)) {
		l.notes = append(l.notes, string(match[1]))
	}
	for _, match := range workerLine.FindAllSubmatch(l.text[unread:], keptPrinted-len(l.printed)) {
		l.printed = append(l.printed, string(match[1][:min(len(match[1]), longestPrinted)]))
	}

	l.text = l.text[max(len(l.text)-keptBytes, 0):]
	return len(b), nil
}

// lines returns the last lines of the workers or, if they have printed none, those of the launcher.
func (l *lastLines) lines() []string {
	var workers, launcher []string
	for line := range bytes.Lines(l.text) {
		text := strings.TrimSpace(string(line))
		if strings.HasPrefix(text, "[") {
			workers = append(workers, text)
		} else if !strings.Contains(text, "ringrun autopsy") && !strings.Contains(text, "ringrun -join") {
			launcher = append(launcher, text)
		}
	}

	if len(workers) == 0 {
		workers = launcher
	}
	return workers[max(len(workers)-keptLines, 0):]
}
