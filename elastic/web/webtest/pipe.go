package webtest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"time"
)

// A pipe is a Browser's DevTools protocol connection: NUL-terminated JSON messages over two OS pipes, one
// command at a time. A reply repeats the ID of its command; events have no ID.
type pipe struct {
	to      *os.File
	session string // the page that commands are for; "": the browser itself
	last    int    // ID of the last command

	answers chan message // closed when the browser has ended
	err     error        // why; set before answers is closed
}

type message struct {
	ID      int             `json:"id,omitempty"`
	Session string          `json:"sessionId,omitempty"`
	Method  string          `json:"method,omitempty"`
	Params  json.RawMessage `json:"params,omitempty"`
	Result  json.RawMessage `json:"result,omitempty"`
	Error   *struct {
		Message string `json:"message"`
	} `json:"error,omitempty"`
}

// start runs a browser that reads commands from file descriptor 3 and replies on 4. It exits when the
// pipe is closed.
func start(cmd *exec.Cmd, event func(message)) (*pipe, error) {
	commands, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer commands.Close()
	from, answers, err := os.Pipe()
	if err != nil {
		to.Close()
		return nil, err
	}
	defer answers.Close()
	cmd.ExtraFiles = []*os.File{commands, answers}
	if err := cmd.Start(); err != nil {
		to.Close()
		from.Close()
		return nil, err
	}
	p := &pipe{to: to, answers: make(chan message, 1)}
	go p.listen(from, event)
	return p, nil
}

func (p *pipe) listen(from *os.File, event func(message)) {
	defer close(p.answers)
	defer from.Close()
	for r := bufio.NewReader(from); ; {
		text, err := r.ReadBytes(0)
		var m message
		if err == nil {
			err = json.Unmarshal(text[:len(text)-1], &m)
		}
		switch {
		case err != nil:
			p.err = fmt.Errorf("the browser has ended: %w", err)
			return
		case m.ID == 0:
			event(m)
		default:
			p.answers <- m
		}
	}
}

// do sends a command, waits for the reply, and decodes it into result unless that is nil.
func (p *pipe) do(method string, params map[string]any, result any) error {
	args, err := json.Marshal(params)
	if err != nil {
		return err
	}
	p.last++
	text, err := json.Marshal(message{ID: p.last, Session: p.session, Method: method, Params: args})
	if err == nil {
		_, err = p.to.Write(append(text, 0))
	}
	if err != nil {
		return err
	}
	for late := time.After(timeout); ; {
		select {
		case <-late:
			return fmt.Errorf("%s: no answer within %v", method, timeout)
		case m, open := <-p.answers:
			switch {
			case !open:
				return p.err
			case m.ID != p.last: // of a command that has timed out
				continue
			case m.Error != nil:
				return fmt.Errorf("%s: %s", method, m.Error.Message)
			case result == nil:
				return nil
			}
			return json.Unmarshal(m.Result, result)
		}
	}
}
